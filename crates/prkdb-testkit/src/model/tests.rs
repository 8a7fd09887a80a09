//! Each check of the model can fail.

use super::*;

/// Three values of one key, in batches of 100 bytes.
fn model(rules: Rules) -> Model {
    let mut model = Model::default();
    model.set_rules(rules);
    for stamp in 1..=3 {
        let record = Record::new((stamp, "k".into()), Some([7].into()));
        model.append(0, 100..=100, vec![record]);
    }
    model
}

fn read(model: &Model, stamps: &[i64]) -> Verdict {
    let mut reading = model.reading(0);
    for stamp in stamps {
        let seen = Seen { id: (*stamp, "k".into()), value: Some(vec![7]), ..Seen::default() };
        reading.take(model, &seen)?;
    }
    reading.check_whole(model).and(model.check_removed(&reading))
}

#[test]
fn a_reader_gets_each_record_once_and_in_order() {
    let model = model(Rules::default());
    assert_eq!(read(&model, &[1, 2, 3]), Ok(()));
    for wrong in [&[1, 3][..], &[1, 2, 3, 3], &[2, 1, 3], &[1, 2, 3, 4]] {
        assert!(read(&model, wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn a_retention_removes_no_more_and_no_less() {
    let sized = model(Rules { bytes: Some(150), ..Rules::default() });
    let verdicts = [&[1, 2, 3][..], &[2, 3], &[3]].map(|stamps| read(&sized, stamps).is_ok());
    assert_eq!(verdicts, [false, true, false]);
    let mut aged = model(Rules { age: Some(64), ..Rules::default() });
    assert!(read(&aged, &[3]).is_err());
    aged.pass_to(66);
    assert!(read(&aged, &[3]).is_ok() && read(&aged, &[2, 3]).is_err());
}

#[test]
fn a_key_has_its_latest_value_until_that_expires() {
    let mut model = model(Rules { ttl: Some(10), ..Rules::default() });
    let found = |stamp, byte| Found {
        stamp: Some(stamp),
        value: vec![byte],
        version: 0,
        time_left: Some(10),
    };
    assert!(model.check_key("k", Some(&Found { time_left: None, ..found(3, 7) })).is_err());
    let values = [None, Some(found(2, 7)), Some(found(3, 8)), Some(found(3, 7))];
    let reads = values.each_ref().map(Option::as_ref);
    assert_eq!(reads.map(|it| model.check_key("k", it).is_ok()), [false, false, false, true]);
    model.pass_to(10);
    assert_eq!(reads.map(|it| model.check_key("k", it).is_ok()), [true, false, false, false]);
}

#[test]
fn an_alias_names_only_the_records_of_its_time() {
    let mut model = model(Rules::default());
    model.alias(-20..=-10, 2);
    let verdicts = [-21, -20, -10, -9].map(|real| read(&model, &[1, real, 3]).is_ok());
    assert_eq!((verdicts, model.searchable_from()), ([false, true, true, false], 3));
}

#[test]
fn reading_rejects_a_record_with_any_wrong_field() {
    let mut model = model(Rules::default());
    let right = Seen { id: (3, "k".into()), value: Some(vec![7]), offset: 5, ..Seen::default() };
    model.acknowledge(&right.id, 5);
    assert_eq!(model.reading(0).take(&model, &right), Ok(()));
    assert!(model.reading_at(&[(0, 6)].into()).take(&model, &right).is_err());
    assert!(model.check_search(3, 0, 5).is_ok() && model.check_search(3, 0, 6).is_err());
    for wrong in [
        Seen { offset: 6, ..right.clone() },
        Seen { partition: 1, ..right.clone() },
        Seen { headers: Some(vec![("h".into(), None)]), ..right.clone() },
        Seen { time_left: Some(1), ..right },
    ] {
        assert!(model.reading(0).take(&model, &wrong).is_err(), "{wrong:?}");
    }
}
