//! Bugs that the model test injects, to show that it detects them. Other builds do not contain them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    DeletionWithoutCondition,
    DeletionsBeforePuts,
    UncheckedSecondReading,
}

#[cfg(test)]
thread_local! {
    pub(super) static INJECTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(super) fn is_injected(bug: Bug) -> bool {
    INJECTED.get() == Some(bug)
}

#[cfg(not(test))]
pub(super) const fn is_injected(_: Bug) -> bool {
    false
}
