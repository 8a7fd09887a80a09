//! The protocol stays compatible with the previous release, whose descriptors are in `released.bin`.

use prost::Message as _;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

/// Returns the methods, fields and enum values of a set as pairs of an identity on the wire and a shape.
/// The shape of a reserved field is empty.
fn members(set: &FileDescriptorSet) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for file in &set.file {
        for service in &file.service {
            found.extend(service.method.iter().map(|it| {
                let streams = (it.client_streaming(), it.server_streaming());
                let shape = format!("{} {} {streams:?}", it.input_type(), it.output_type());
                (format!("{}/{}", service.name(), it.name()), shape)
            }));
        }
        collect("", &file.message_type, &file.enum_type, &mut found);
    }
    found
}

fn collect(
    parent: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    found: &mut Vec<(String, String)>,
) {
    for (name, value) in enums.iter().flat_map(|it| it.value.iter().map(|value| (it.name(), value)))
    {
        found.push((format!("{parent}.{name} {}", value.number()), value.name().to_owned()));
    }
    for message in messages {
        let name = format!("{parent}.{}", message.name());
        found.extend(message.field.iter().map(|it| {
            let shape =
                format!("{} {:?} {:?} {}", it.name(), it.label(), it.r#type(), it.type_name());
            (format!("{name} {}", it.number()), shape)
        }));
        let reserved = message.reserved_range.iter().flat_map(|it| it.start()..it.end());
        found.extend(reserved.map(|number| (format!("{name} {number}"), String::new())));
        collect(&name, &message.nested_type, &message.enum_type, found);
    }
}

#[test]
fn released_members_keep_their_number_and_type_or_are_reserved() {
    let released =
        members(&FileDescriptorSet::decode(&include_bytes!("released.bin")[..]).unwrap());
    let current = members(&crate::compile());
    let is_kept = |(id, shape): &(String, String)| {
        current.iter().any(|now| now.0 == *id && (now.1 == *shape || now.1.is_empty()))
    };
    let changed: Vec<_> = released.iter().filter(|member| !is_kept(member)).collect();
    assert!(released.len() > 1000 && changed.is_empty(), "proto/ changes or removes {changed:#?}");
}
