//! What a node takes from the machine that it runs on. A simulation gives it another clock and another disk.

use std::sync::Arc;

use prkdb_storage::{
    clock::{Clock, SystemClock},
    disk::{Disk, RealDisk},
};

/// The clock and the disk of a node. The default ones are those of the operating system.
#[derive(Clone, Debug)]
pub struct Machine {
    pub clock: Arc<dyn Clock>,
    /// It holds the data directory. Certificates and the audit log are always real files.
    pub disk: Arc<dyn Disk>,
}

impl Default for Machine {
    fn default() -> Self {
        Self { clock: Arc::new(SystemClock::new()), disk: Arc::new(RealDisk) }
    }
}
