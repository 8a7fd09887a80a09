//! The catalogue in a checkpoint: each row as the command that creates it, followed by the versions.

use prkdb_types::command::{CollectionProperties, PartitionPut, PreferredLeader};
use prost::Message as _;

use super::{Catalog, Extension, Forgotten, PagedMap, Subject};
use crate::checkpoint::codec::{Malformed, Put as _, Take};

impl Catalog {
    /// Adds the catalogue to a section.
    pub(crate) fn save(&self, to: &mut Vec<u8>) {
        let names = self.name_records();
        let records =
            self.collections.len() + self.leaders.len() + self.properties.len() + names.len();
        let forgotten = Some(&*self.forgotten).filter(|it| **it != Forgotten::default());
        to.put_number((records + self.roles.len() + usize::from(forgotten.is_some())) as u64);
        for (partition, role) in self.roles.entries() {
            let (role, role_of) = (Some(role.clone()), Some(*partition));
            let lineage = self.lineage(*partition).map(|lineage| lineage.as_ref().clone());
            to.put_bytes(
                &Extension { role, role_of, lineage, ..Extension::default() }.encode_to_vec(),
            );
        }
        for entry in self.collections.values() {
            to.put_bytes(&entry.record());
        }
        if let Some(forgotten) = forgotten {
            to.put_bytes(&forgotten.clone().into_record());
        }
        names.iter().for_each(|record| to.put_bytes(record));
        for (shard, node) in &self.leaders {
            to.put_bytes(&PreferredLeader { shard: *shard, node: *node }.to_record());
        }
        for (collection, properties) in self.properties.entries() {
            let (collection, properties) = (*collection, properties.clone());
            to.put_bytes(&CollectionProperties { collection, properties }.into_record());
        }
        to.put_number(self.partitions.len() as u64);
        for put in self.partitions.values() {
            to.put_number(put.partition.into());
            to.put_number(put.collection.into());
            to.put_number(put.number.into());
            to.push(put.key_index.into());
            to.put_number(put.ttl_ms);
            to.push(put.compact.into());
            to.put_number(put.retention_ms);
            to.put_number(put.retention_bytes);
        }
        to.put_number(self.versions.len() as u64);
        for (subject, version) in self.versions.entries() {
            let (kind, id) = match subject {
                Subject::Collection(id) => (0, *id),
                Subject::Partition(id) => (1, *id),
            };
            to.push(kind);
            to.put_number(id);
            to.put_number(*version);
        }
    }

    /// Reads the catalogue of a section.
    pub(crate) fn load(from: &mut Take<'_>) -> Result<Self, Malformed> {
        let mut catalog = Self::default();
        for _ in 0..from.count()? {
            let record = from.bytes()?;
            if let Some(leader) = PreferredLeader::parse_record(record) {
                catalog.prefer(leader);
                continue;
            }
            if let Some(properties) = CollectionProperties::parse_record(record) {
                catalog.set_properties(properties);
                continue;
            }
            if let Ok(Extension { role: Some(role), role_of: Some(partition), lineage, .. }) =
                Extension::decode(record)
            {
                catalog.set_role(partition, Some(role));
                if let Some(lineage) = lineage {
                    catalog.change_lineage(partition, lineage);
                }
                continue;
            }
            catalog.apply_record(record).map_err(|_| Malformed)?;
        }
        for _ in 0..from.count()? {
            let put = PartitionPut {
                partition: from.narrow()?,
                collection: from.narrow()?,
                number: from.narrow()?,
                key_index: from.flag()?,
                ttl_ms: from.number()?,
                compact: from.flag()?,
                retention_ms: from.number()?,
                retention_bytes: from.number()?,
            };
            catalog.partitions.insert(put.partition, put);
        }
        catalog.versions = PagedMap::default();
        for _ in 0..from.count()? {
            let subject = match from.byte()? {
                0 => Subject::Collection(from.number()?),
                1 => Subject::Partition(from.number()?),
                _ => return Err(Malformed),
            };
            catalog.versions.insert(subject, from.number()?);
        }
        Ok(catalog)
    }
}
