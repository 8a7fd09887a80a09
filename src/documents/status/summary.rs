//! The problems of a cluster in few lines, for a small screen: a cause replaces its symptoms, and equal reasons merge.

use std::collections::BTreeSet;

use prkdb_client::wire;

use super::{
    Asked,
    reasons::{LostMajority, NO_QUORUM, SYMPTOMS},
};

/// Shortens the result of [`super::reasons`], and keeps its order.
pub fn summary(asked: &[Asked], reasons: &[wire::Reason]) -> Vec<wire::Reason> {
    let lacks_quorum = reasons.iter().any(|reason| reason.code == NO_QUORUM);
    let cause = lost_majority(asked).filter(|_| lacks_quorum);
    let is_explained = |reason: &&wire::Reason| match reason.code.as_str() {
        NO_QUORUM | "node_down" | "link_down" => cause.is_some(),
        code => lacks_quorum && SYMPTOMS.contains(&code),
    };
    let mut groups: Vec<(&wire::Reason, Vec<&wire::Reason>)> = Vec::new();
    for reason in reasons.iter().filter(|reason| !is_explained(reason)) {
        match groups.iter_mut().find(|(first, _)| are_alike(first, reason)) {
            Some((_, others)) => others.push(reason),
            None => groups.push((reason, Vec::new())),
        }
    }
    cause.into_iter().chain(groups.iter().map(|(first, others)| merged(first, others))).collect()
}

fn lost_majority(asked: &[Asked]) -> Option<wire::Reason> {
    let LostMajority { down, share } = LostMajority::of(asked)?;
    let down: Vec<_> = down.iter().map(|node| format!("{} ({})", node.id, node.address)).collect();
    Some(wire::Reason {
        severity: wire::Severity::Critical.into(),
        code: NO_QUORUM.to_owned(),
        message: format!("no majority: {share} answer. Down: {}", down.join(", ")),
        hint: "start the nodes that are down".to_owned(),
        ..Default::default()
    })
}

/// Returns whether two reasons differ only in their numbers, such as those of shards and nodes.
fn are_alike(one: &wire::Reason, other: &wire::Reason) -> bool {
    let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    (one.severity, &one.code) == (other.severity, &other.code)
        && (one.node, one.shard) != (other.node, other.shard)
        && words(&one.message) == words(&other.message)
}

fn merged(first: &wire::Reason, others: &[&wire::Reason]) -> wire::Reason {
    let also = |name: &str, number: fn(&wire::Reason) -> Option<u64>| {
        let mut numbers: BTreeSet<u64> = others.iter().filter_map(|other| number(other)).collect();
        numbers.retain(|other| Some(*other) != number(first));
        let listed = numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        match numbers.len() {
            0 => None,
            1 => Some(format!("{name} {listed}")),
            2..=8 => Some(format!("{name}s {listed}")),
            count => Some(format!("{count} other {name}s")),
        }
    };
    let places = [also("shard", |it| it.shard.map(u64::from)), also("node", |it| it.node)];
    let places: Vec<String> = places.into_iter().flatten().collect();
    let mut line = first.clone();
    if !places.is_empty() {
        line.message = format!("{} (also {})", first.message, places.join(" and "));
    }
    line
}

#[cfg(test)]
mod tests {
    use super::{super::reasons, *};
    use crate::failure::Failure;

    /// Returns a node that reports a critical problem of the shards 0 and 1.
    fn reporting(id: u64, code: &str, words: &str) -> Asked {
        let reason = |shard| wire::Reason {
            severity: wire::Severity::Critical.into(),
            code: code.to_owned(),
            node: Some(id),
            shard: Some(shard),
            message: format!("shard {shard} {words}"),
            ..Default::default()
        };
        let reply = wire::StatusReply { reasons: vec![reason(0), reason(1)], ..Default::default() };
        Asked::new(id, format!("n{id}:9090"), Ok(reply))
    }

    fn lines(asked: &[Asked]) -> Vec<String> {
        summary(asked, &reasons(asked)).into_iter().map(|line| line.message).collect()
    }

    #[test]
    fn a_lost_majority_is_one_line_and_hides_no_other_problem() {
        let down = |id| Asked::new(id, format!("n{id}:9090"), Err(Failure::unhealthy("refused")));
        let leaderless = |id| reporting(id, "leaderless_shard", "has no leader");
        let cause = "no majority: 2 of 5 nodes answer. Down: 3 (n3:9090), 4 (n4:9090), 5 (n5:9090)";
        let mut asked = [leaderless(1), leaderless(2), down(3), down(4), down(5)];
        assert_eq!(lines(&asked), [cause]);
        assert_eq!(reasons(&asked)[0].code, NO_QUORUM);
        asked[1] = reporting(2, "of_a_later_release", "is on fire");
        assert_eq!(lines(&asked), [cause, "shard 0 is on fire (also shard 1)"]);
    }

    #[test]
    fn equal_reasons_of_several_nodes_are_one_line() {
        let asked = [1, 2, 3].map(|id| reporting(id, "leaderless_shard", "has no leader"));
        assert_eq!(lines(&asked), ["shard 0 has no leader (also shard 1 and nodes 2, 3)"]);
    }
}
