//! Roles: which actions each one allows, and on which names.

use prkdb_types::{
    quota::final_name,
    role::{Level, Role},
};

use super::{Action, Resource};

fn level_for(action: Action) -> Option<Level> {
    match action {
        Action::Observe | Action::Read | Action::Commit => Some(Level::Reader),
        Action::Write => Some(Level::Writer),
        Action::Manage | Action::Reset | Action::Delete => Some(Level::Owner),
        Action::Monitor | Action::BackUp | Action::Administer | Action::Replicate => None,
    }
}

pub(super) fn allows(role: &Role, action: Action, resource: Resource<'_>) -> bool {
    match role {
        Role::Admin => action != Action::Replicate,
        Role::Monitor => matches!(action, Action::Observe | Action::Monitor),
        Role::Backup => action == Action::BackUp,
        Role::Scoped(level, pattern) => {
            level_for(action).is_some_and(|needed| needed <= *level) && is_match(pattern, resource)
        }
    }
}

/// Returns whether a role allows writing to some collection.
pub(super) fn allows_some_write(role: &Role) -> bool {
    matches!(role, Role::Admin | Role::Scoped(Level::Writer | Level::Owner, _))
}

/// Returns the smallest role that allows an action.
pub(super) fn needed_for(action: Action, resource: Resource<'_>) -> Option<Role> {
    match (action, resource) {
        (Action::Replicate, _) => None,
        (Action::Monitor, _) => Some(Role::Monitor),
        (Action::BackUp, _) => Some(Role::Backup),
        (_, Resource::Cluster) => Some(Role::Admin),
        (
            _,
            Resource::Collection(name) | Resource::Group(name) | Resource::TransactionalId(name),
        ) => Some(Role::Scoped(level_for(action)?, name.to_owned())),
    }
}

/// Names of collections compare regardless of case, all others exactly.
fn is_match(pattern: &str, resource: Resource<'_>) -> bool {
    let (Resource::Collection(name) | Resource::Group(name) | Resource::TransactionalId(name)) =
        resource
    else {
        return false;
    };
    let (wanted, name) = match pattern.strip_suffix('*') {
        Some(prefix) => {
            // `orders.*` does not cover `orders`, so it must not cover the partial copy of its restore.
            let is_collection = matches!(resource, Resource::Collection(_));
            let name = if is_collection { final_name(name) } else { name };
            (prefix, name.get(..prefix.len()).unwrap_or(name))
        }
        None => (pattern, name),
    };
    name == wanted
        || (matches!(resource, Resource::Collection(_)) && name.eq_ignore_ascii_case(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_a_name_or_its_beginning() {
        for (pattern, name, as_collection, as_group) in [
            ("orders.*", "orders.eu", true, true),
            ("orders.*", "ORDERS.eu", true, false),
            ("orders.*", "orders", false, false),
            ("orders.*", "ordersx", false, false),
            ("orders.*", "ordersé", false, false),
            ("orders", "orders.eu", false, false),
            ("orders.*", "orders.restoring-0123abcd", false, true),
            ("orders.*", "orders.RESTORING-0123ABCD", false, true),
            ("orders.*", "orders.eu.restoring-0123abcd", true, true),
            ("*", "x", true, true),
        ] {
            let found = [Resource::Collection(name), Resource::Group(name)]
                .map(|resource| is_match(pattern, resource));
            assert_eq!(found, [as_collection, as_group], "{pattern} {name}");
            assert_eq!(is_match(pattern, Resource::TransactionalId(name)), as_group);
        }
    }
}
