//! The plans must draw every setting that the protocol has. A new setting fails here until it joins the model.

use std::collections::BTreeSet;

use prkdb_client::Compression;
use prost::{
    Message as _,
    encoding::{WireType, decode_key, decode_varint},
};
use prost_types::{FieldDescriptorProto, FileDescriptorSet, field_descriptor_proto::Type};

use crate::plan::{Plan, Step};

const CREATE: &str = "CreateCollectionRequest";
const ALTER: &str = "AlterCollectionRequest";

struct Protocol(FileDescriptorSet);

fn type_of(field: &FieldDescriptorProto) -> &str {
    field.type_name().rsplit('.').next().unwrap()
}

impl Protocol {
    fn fields(&self, message: &str) -> &[FieldDescriptorProto] {
        let mut messages = self.0.file.iter().flat_map(|file| &file.message_type);
        &messages.find(|it| it.name() == message).unwrap().field
    }

    /// Adds each field of a message and of the messages in it, and each value of an enum.
    fn add_all(&self, message: &str, to: &mut BTreeSet<String>) {
        for field in self.fields(message) {
            let name = format!("{message}.{}", field.name());
            if field.r#type() == Type::Message {
                self.add_all(type_of(field), to);
            }
            let enums = self.0.file.iter().flat_map(|file| &file.enum_type);
            let values = enums.filter(|it| it.name() == type_of(field)).flat_map(|it| &it.value);
            to.extend(values.skip(1).map(|value| format!("{name}={}", value.number())));
            to.insert(name);
        }
    }

    /// Removes the fields and values that an encoded message sets.
    fn remove_set(&self, message: &str, mut bytes: &[u8], from: &mut BTreeSet<String>) {
        while !bytes.is_empty() {
            let (tag, wire_type) = decode_key(&mut bytes).unwrap();
            let field = self.fields(message).iter().find(|it| it.number() == tag.cast_signed());
            let (field, number) = (field.unwrap(), decode_varint(&mut bytes).unwrap());
            from.remove(&format!("{message}.{}", field.name()));
            from.remove(&format!("{message}.{}={number}", field.name()));
            if wire_type == WireType::LengthDelimited {
                let inner = bytes.split_off(..usize::try_from(number).unwrap()).unwrap();
                if field.r#type() == Type::Message {
                    self.remove_set(type_of(field), inner, from);
                }
            }
        }
    }
}

fn never_drawn(seeds: u64) -> BTreeSet<String> {
    let protocol = Protocol(FileDescriptorSet::decode(prkdb_proto::DESCRIPTOR_SET).unwrap());
    let mut left = Compression::ALL.iter().map(|it| it.name().to_owned()).collect();
    protocol.add_all(CREATE, &mut left);
    protocol.add_all(ALTER, &mut left);
    for Plan { create, steps, .. } in (1..=seeds).map(Plan::of) {
        protocol.remove_set(CREATE, &create.encode_to_vec(), &mut left);
        for step in steps {
            match step {
                Step::Alter(alter) => protocol.remove_set(ALTER, &alter.encode_to_vec(), &mut left),
                Step::Batches { compression, .. } => left.retain(|it| it != compression.name()),
                _ => {}
            }
        }
    }
    left
}

#[test]
fn the_seeds_of_ci_draw_every_setting_of_a_collection() {
    assert_eq!(never_drawn(60), BTreeSet::new());
    assert!(never_drawn(1).iter().any(|it| it.starts_with("CollectionSettings.key_index=")));
}
