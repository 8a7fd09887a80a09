//! Random histories of two releases whose nested and flattened structs differ. The tests of `edge/` run them on JSON columns.
//!
//! The older release updates the records of the newer release. A newer field is lost only if the older release stores another
//! value in the top-level field that contains it: it changes the field, adds a default, or removes a field with `skip_serializing`.

use std::{
    collections::{BTreeMap, HashSet},
    mem::take,
};

use prkdb_testkit::Rng;
use serde::{Deserialize, Serialize};

pub(crate) const RELEASES: usize = 6;
const RECORDS: usize = 4;

#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct OldPlace {
    city: usize,
    tags: HashSet<usize>,
    #[serde(default, skip_serializing)]
    credit: u64,
    #[serde(default)]
    level: usize,
}

#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct Place {
    city: usize,
    tags: HashSet<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    credit: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    level: Option<usize>,
    zip: Option<usize>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    floors: BTreeMap<String, usize>,
}

#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct OldAudit {
    author: usize,
    #[serde(default, skip_serializing)]
    bonus: u64,
}

#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct Audit {
    author: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    bonus: Option<u64>,
    reviewer: Option<usize>,
}

#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct OldNote {
    #[serde(flatten)]
    audit: OldAudit,
}

#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(crate) struct Note {
    #[serde(flatten)]
    audit: Audit,
}

/// A record as the newer release reads it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Expected {
    pub(crate) visits: u64,
    pub(crate) home: Place,
    pub(crate) stops: Vec<Place>,
    pub(crate) note: Option<Note>,
    pub(crate) audit: Audit,
}

/// The fields of a record of the older release.
pub(crate) type OldFields<'r> = (
    &'r mut u64,
    &'r mut OldPlace,
    &'r mut Vec<OldPlace>,
    &'r mut Option<OldNote>,
    &'r mut OldAudit,
);

/// An update of the older release. Its number is often the present value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Edit {
    Visit,
    TakeCredits,
    City(usize),
    Tag(usize),
    ReverseStops,
    NoteAuthor(usize),
    Author(usize),
}

impl Edit {
    pub(crate) fn random(random: &mut Rng) -> Self {
        let number = random.below(3);
        random.pick(&[
            Self::Visit,
            Self::Visit,
            Self::TakeCredits,
            Self::City(number),
            Self::Tag(4 * number),
            Self::ReverseStops,
            Self::NoteAuthor(number),
            Self::Author(number),
        ])
    }

    pub(crate) fn apply(self, (visits, home, stops, note, audit): OldFields<'_>) {
        match self {
            Self::Visit => *visits += 1,
            Self::TakeCredits => *visits += take(&mut home.credit) + take(&mut audit.bonus),
            Self::City(city) => home.city = city,
            // Inserting a present value can grow the set, which changes its order.
            Self::Tag(tag) if home.tags.contains(&tag) => {}
            Self::Tag(tag) => drop(home.tags.insert(tag)),
            Self::ReverseStops => stops.reverse(),
            Self::NoteAuthor(author) => {
                *note = Some(OldNote { audit: OldAudit { author, bonus: 0 } });
            }
            Self::Author(author) => audit.author = author,
        }
    }
}

pub(crate) fn random_id(random: &mut Rng) -> u64 {
    random.below(RECORDS) as u64
}

fn optional(random: &mut Rng) -> Option<usize> {
    random.pick(&[None, Some(0), Some(7), Some(70_000)])
}

fn credit(random: &mut Rng) -> Option<u64> {
    (random.below(6) == 0).then_some(50)
}

impl Audit {
    fn random(random: &mut Rng) -> Self {
        Self { author: random.below(3), bonus: credit(random), reviewer: optional(random) }
    }
}

impl Place {
    fn random(random: &mut Rng, city: usize) -> Self {
        let floors =
            optional(random).map(|number| ("top".to_owned(), number)).into_iter().collect();
        let (tags, level) = ((0..random.below(9)).collect(), (random.below(6) > 0).then_some(3));
        Self { city, tags, credit: credit(random), level, zip: optional(random), floors }
    }

    /// Applies what the older release stores in every update, and returns whether that differs from the stored value.
    fn rewrite(&mut self) -> bool {
        let differs = self.credit.is_some() || self.level.is_none();
        (self.credit, self.level) = (None, self.level.or(Some(0)));
        differs
    }

    fn lose_newer_fields(&mut self) {
        (self.zip, self.floors) = (None, BTreeMap::new());
    }
}

impl Expected {
    pub(crate) fn random(random: &mut Rng) -> Self {
        let [audit, of_note] = [(); 2].map(|()| Audit::random(random));
        Self {
            visits: 0,
            home: Place::random(random, 0),
            stops: (0..random.below(4)).map(|city| Place::random(random, city)).collect(),
            note: optional(random).map(|_| Note { audit: of_note }),
            audit,
        }
    }

    /// Applies an update of the older release. If the record flattens `audit`, each field of it is a top-level field.
    pub(crate) fn apply(&mut self, edit: Edit, is_flattened: bool) {
        match edit {
            Edit::Visit => self.visits += 1,
            Edit::TakeCredits => {
                self.visits += self.home.credit.unwrap_or(0) + self.audit.bonus.unwrap_or(0);
            }
            Edit::City(city) if city != self.home.city => {
                self.home.city = city;
                self.home.lose_newer_fields();
            }
            Edit::Tag(tag) if self.home.tags.insert(tag) => self.home.lose_newer_fields(),
            Edit::ReverseStops if self.stops.len() > 1 => {
                self.stops.reverse();
                self.stops.iter_mut().for_each(Place::lose_newer_fields);
            }
            Edit::NoteAuthor(author)
                if self.note.as_ref().is_none_or(|it| it.audit.author != author) =>
            {
                self.note = Some(Note { audit: Audit { author, ..Audit::default() } });
            }
            Edit::Author(author) if author != self.audit.author => {
                let reviewer = self.audit.reviewer.filter(|_| is_flattened);
                self.audit = Audit { author, bonus: None, reviewer };
            }
            _ => {}
        }
        if self.home.rewrite() {
            self.home.lose_newer_fields();
        }
        if self.stops.iter_mut().map(Place::rewrite).filter(|differs| *differs).count() > 0 {
            self.stops.iter_mut().for_each(Place::lose_newer_fields);
        }
        if let Some(Note { audit }) = &mut self.note
            && audit.bonus.take().is_some()
        {
            audit.reviewer = None;
        }
        if self.audit.bonus.take().is_some() && !is_flattened {
            self.audit.reviewer = None;
        }
    }
}

/// Defines the record types of both releases, and `run`, which returns the first difference in the history of a seed.
macro_rules! releases {
    ($derive:path, $store:ty, [$(#[$nested:meta])?], [$(#[$audit:meta])?], is_flattened: $is_flattened:literal) => {
        #[derive($derive, serde::Serialize, serde::Deserialize)]
        #[collection(name = "customers")]
        struct Older {
            id: u64,
            visits: u64,
            $(#[$nested])? home: nested::OldPlace,
            $(#[$nested])? stops: Vec<nested::OldPlace>,
            $(#[$nested])? note: Option<nested::OldNote>,
            $(#[$audit])? audit: nested::OldAudit,
        }

        #[derive($derive, serde::Serialize, serde::Deserialize)]
        #[collection(name = "customers")]
        pub(crate) struct Newer {
            id: u64,
            visits: u64,
            $(#[$nested])? home: nested::Place,
            $(#[$nested])? stops: Vec<nested::Place>,
            $(#[$nested])? note: Option<nested::Note>,
            $(#[$audit])? audit: nested::Audit,
        }

        pub(crate) async fn run(mut open: impl FnMut() -> $store, seed: u64) -> Result<(), String> {
            let (mut random, mut model) = (prkdb_testkit::Rng::new(seed), std::collections::BTreeMap::new());
            for release in 0..nested::RELEASES {
                let store = open();
                for _ in 0..3 {
                    let (id, expected) = (nested::random_id(&mut random), nested::Expected::random(&mut random));
                    let nested::Expected { visits, home, stops, note, audit } = expected.clone();
                    store.put(&Newer { id, visits, home, stops, note, audit }).await.unwrap();
                    model.insert(id, expected);
                }
                drop(store);
                let store = open();
                for _ in 0..=random.below(8) {
                    let (id, edit) = (nested::random_id(&mut random), nested::Edit::random(&mut random));
                    let change = move |it: &mut Older| {
                        edit.apply((&mut it.visits, &mut it.home, &mut it.stops, &mut it.note, &mut it.audit));
                    };
                    store.update::<Older, _>(&id, change).await.unwrap();
                    model.entry(id).and_modify(|it| it.apply(edit, $is_flattened));
                }
                drop(store);
                let store = open();
                for (id, expected) in &model {
                    let Newer { visits, home, stops, note, audit, .. } = store.get::<Newer>(id).await.unwrap().unwrap();
                    let found = nested::Expected { visits, home, stops, note, audit };
                    if found != *expected {
                        return Err(format!("seed {seed}, release {release}: {found:?}, expected {expected:?}"));
                    }
                }
            }
            Ok(())
        }
    };
}

pub(crate) use releases;
