//! Finds out how much memory a node can use: that of the machine, or the limit of its control group, which containers
//! and systemd's `MemoryMax=` and `MemoryHigh=` set.

use std::{fs, path::Path};

/// Returns the memory of the machine, or the limit of the process's control groups if that is lower.
pub(super) fn bytes() -> u64 {
    let info = rustix::system::sysinfo();
    let machine = u64::from(info.mem_unit).saturating_mul(info.totalram);
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limit(&groups, Path::new("/sys/fs/cgroup")).map_or(machine, |limit| limit.min(machine))
}

/// Returns the lowest limit of the given control groups and their parents.
fn limit(groups: &str, root: &Path) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, group) = (parts.next()?, parts.next()?);
        let (root, names): (_, &[&str]) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|one| one == "memory") => {
                (root.join("memory"), &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        // In a container, the name of the group may be that on the host: then the root directory is the group's own.
        let own = root.join(group.trim_start_matches('/'));
        let above = own.ancestors().take_while(|dir| dir.starts_with(&root));
        let files = above.flat_map(|dir| names.iter().map(|name| dir.join(name)));
        files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, dir: &str, name: &str, text: &str) {
        fs::create_dir_all(root.join(dir)).unwrap();
        fs::write(root.join(dir).join(name), text).unwrap();
    }

    #[test]
    fn the_lowest_limit_on_the_way_up_counts() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        assert_eq!(limit("0::/a/b\n", root), None);
        write(root, "a/b", "memory.max", "max\n");
        assert_eq!(limit("0::/a/b\n", root), None, "no limit is none");
        write(root, "a", "memory.max", "536870912\n");
        write(root, "a/b", "memory.max", "1073741824\n");
        assert_eq!(limit("0::/a/b\n", root), Some(512 << 20));
        write(root, "a/b", "memory.high", "314572800\n");
        assert_eq!(limit("0::/a/b\n", root), Some(300 << 20));
        write(root, "", "memory.max", "268435456\n");
        assert_eq!(limit("0::/elsewhere\n", root), Some(256 << 20));
        write(root, "memory/c", "memory.limit_in_bytes", "1048576\n");
        let older = "5:cpu,cpuacct:/c\n4:memory:/c\n";
        assert_eq!(limit(older, root), Some(1 << 20));
    }
}
