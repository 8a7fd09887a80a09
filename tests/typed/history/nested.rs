//! Random histories of two releases of one type, with updates by both. The tests of `edge/` run them on SQL tables.
//!
//! An update keeps every value that it does not change. It is refused exactly if it changes a field in which its release would
//! lose a value, or if its release has `flatten` and the record has a field that the release does not know.

use std::collections::HashSet;

use prkdb_testkit::Rng;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub(crate) struct OldPlace {
    pub(crate) city: usize,
    pub(crate) tags: HashSet<usize>,
}

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub(crate) struct Place {
    pub(crate) city: usize,
    pub(crate) tags: HashSet<usize>,
    pub(crate) zip: Option<usize>,
}

#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
pub(crate) enum OldState {
    Active,
    #[serde(other)]
    Unknown,
}

#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
pub(crate) enum State {
    Active,
    Banned,
    Unknown,
}

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub(crate) struct Audit {
    pub(crate) author: usize,
}

/// The values that a release reads and writes back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Knowledge {
    pub(crate) zip: bool,
    pub(crate) banned: bool,
    pub(crate) precise_ratio: bool,
    pub(crate) plan: bool,
}

/// A record with every value that some release knows.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Expected {
    pub(crate) visits: u64,
    pub(crate) home: Place,
    pub(crate) stops: Vec<Place>,
    pub(crate) state: State,
    pub(crate) ratio: f64,
    pub(crate) plan: Option<u32>,
    pub(crate) audit: Audit,
}

/// A change. Its number is often the present value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Edit {
    Visit,
    City(usize),
    Tag(usize),
    ReverseStops,
    Activate,
    ResetRatio,
    Plan(Option<u32>),
    Author(usize),
}

impl Edit {
    pub(crate) fn random(random: &mut Rng) -> Self {
        let (number, plan) = (random.below(3), random.pick(&[None, Some(1)]));
        random.pick(&[
            Self::Visit,
            Self::City(number),
            Self::Tag(4 * number),
            Self::ReverseStops,
            Self::Activate,
            Self::ResetRatio,
            Self::Plan(plan),
            Self::Author(number),
        ])
    }
}

/// Applies an edit to the fields that all releases have.
macro_rules! edit {
    ($edit:expr, $record:expr, $active:expr) => {
        match $edit {
            nested::Edit::Visit => $record.visits += 1,
            nested::Edit::City(city) => $record.home.city = city,
            // Inserting a present value can grow the set, which changes its order.
            nested::Edit::Tag(tag) if !$record.home.tags.contains(&tag) => {
                _ = $record.home.tags.insert(tag)
            }
            nested::Edit::ReverseStops => $record.stops.reverse(),
            nested::Edit::Activate => $record.state = $active,
            nested::Edit::ResetRatio => $record.ratio = 0.5,
            nested::Edit::Author(author) => $record.audit.author = author,
            nested::Edit::Tag(_) | nested::Edit::Plan(_) => {}
        }
    };
}

impl Place {
    fn random(random: &mut Rng, city: usize) -> Self {
        Self {
            city,
            tags: (0..random.below(9)).collect(),
            zip: random.pick(&[None, Some(0), Some(70_000)]),
        }
    }
}

impl Expected {
    pub(crate) fn random(random: &mut Rng) -> Self {
        Self {
            visits: 0,
            home: Place::random(random, 0),
            stops: (0..random.below(4)).map(|city| Place::random(random, city)).collect(),
            state: random.pick(&[State::Active, State::Banned, State::Unknown]),
            ratio: random.pick(&[0.1, 0.25]),
            plan: random.pick(&[None, Some(0), Some(7)]),
            audit: Audit { author: 0 },
        }
    }

    /// Applies an update of a release, and returns whether it succeeds.
    pub(crate) fn apply(&mut self, edit: Edit, knows: Knowledge, is_flattened: bool) -> bool {
        use super::nested;
        let mut new = self.clone();
        edit!(edit, new, State::Active);
        if let (Edit::Plan(plan), true) = (edit, knows.plan) {
            new.plan = plan;
        }
        let has_zip = |places: &[Place]| places.iter().any(|it| it.zip.is_some());
        let is_lossy = match edit {
            Edit::City(_) | Edit::Tag(_) => !knows.zip && self.home.zip.is_some(),
            Edit::ReverseStops => !knows.zip && has_zip(&self.stops),
            Edit::Activate => !knows.banned && self.state == State::Banned,
            Edit::ResetRatio => !knows.precise_ratio && self.ratio < 0.2,
            _ => false,
        };
        let is_refused =
            is_lossy && new != *self || is_flattened && !knows.plan && self.plan.is_some();
        if !is_refused {
            *self = new;
        }
        !is_refused
    }
}

/// Defines the record types of the releases, and `run`, which returns the first difference in the history of a seed.
///
/// The caller defines `update!(store, Type, id, closure, is_in_transaction)`.
macro_rules! releases {
    ($derive:path, $store:ty, $json:tt, $audit:tt, is_flattened: $is_flattened:literal) => {
        nested::releases!(@type $derive, $store, $json, $audit, First, OldPlace, OldState, f32, [false, false, false]);
        nested::releases!(@type $derive, $store, $json, $audit, Second, Place, OldState, f64, [true, false, true]);
        nested::releases!(@type $derive, $store, $json, $audit, Third, OldPlace, State, f32, [false, true, false], plan);
        nested::releases!(@type $derive, $store, $json, $audit, Newer, Place, State, f64, [true, true, true], plan);

        pub(crate) async fn run(mut open: impl FnMut() -> $store, seed: u64) -> Result<(), String> {
            let mut random = prkdb_testkit::Rng::new(seed);
            let first = random.below(4);
            let pair = [first, (first + 1 + random.below(3)) % 4];
            let mut model: Vec<_> = (0..4).map(|_| nested::Expected::random(&mut random)).collect();
            let store = open();
            for (id, nested::Expected { visits, home, stops, state, ratio, plan, audit }) in (0..).zip(model.clone()) {
                store.put(&Newer { id, visits, home, stops, state, ratio, plan, audit }).await.unwrap();
            }
            drop(store);
            for release in pair.into_iter().cycle().take(6) {
                let store = open();
                for _ in 0..=random.below(8) {
                    let (at, edit, in_transaction) = (random.below(4), nested::Edit::random(&mut random), random.below(3) == 0);
                    let (outcome, knows) = match release {
                        0 => First::edit(&store, at as u64, edit, in_transaction).await,
                        1 => Second::edit(&store, at as u64, edit, in_transaction).await,
                        2 => Third::edit(&store, at as u64, edit, in_transaction).await,
                        _ => Newer::edit(&store, at as u64, edit, in_transaction).await,
                    };
                    let expected = model[at].apply(edit, knows, $is_flattened).then_some(()).ok_or("invalid_argument");
                    if outcome != expected {
                        return Err(format!("seed {seed}, release {release}: {edit:?} of {:?} ends with {outcome:?}", model[at]));
                    }
                }
                drop(store);
                let store = open();
                for (id, expected) in (0..).zip(&model) {
                    let Newer { visits, home, stops, state, ratio, plan, audit, .. } = store.get::<Newer>(&id).await.unwrap().unwrap();
                    let found = nested::Expected { visits, home, stops, state, ratio, plan, audit };
                    if found != *expected {
                        return Err(format!("seed {seed}, release {release}: {found:?}, expected {expected:?}"));
                    }
                }
            }
            Ok(())
        }
    };
    (@type $derive:path, $store:ty, [$(#[$json:meta])?], [$(#[$audit:meta])?], $name:ident, $place:ident, $state:ident, $ratio:ty, $knows:expr $(, $plan:ident)?) => {
        #[derive($derive, serde::Serialize, serde::Deserialize)]
        #[collection(name = "customers")]
        pub(crate) struct $name {
            id: u64,
            visits: u64,
            $(#[$json])? home: nested::$place,
            $(#[$json])? stops: Vec<nested::$place>,
            $(#[$json])? state: nested::$state,
            ratio: $ratio,
            $($plan: Option<u32>,)?
            $(#[$audit])? audit: nested::Audit,
        }

        impl $name {
            async fn edit(store: &$store, id: u64, edit: nested::Edit, in_transaction: bool) -> (Result<(), &'static str>, nested::Knowledge) {
                let change = move |record: &mut Self| {
                    nested::edit!(edit, record, nested::$state::Active);
                    $(if let nested::Edit::Plan(plan) = edit {
                        record.$plan = plan;
                    })?
                };
                let [zip, banned, precise_ratio] = $knows;
                let knows = nested::Knowledge { zip, banned, precise_ratio, plan: stringify!($($plan)?) == "plan" };
                (update!(store, Self, id, change, in_transaction).map_err(|error| error.code().name()), knows)
            }
        }
    };
}

pub(crate) use {edit, releases};
