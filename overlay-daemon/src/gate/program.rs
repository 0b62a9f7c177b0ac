//! Loads the programs of `bpf/gate.c`.

use std::sync::Arc;

use aya::maps::{Array, MapData};
use aya::programs::{ProgramError, ProgramFd};
use aya::{Ebpf, EbpfError, include_bytes_aligned};
use parking_lot::Mutex;

use crate::system::ebpf::classifier;

static OBJECT: &[u8] = include_bytes_aligned!("../../bpf/gate.o");

pub struct Programs {
    /// For frames that enter the bridge, and for those that leave it.
    pub tag: Program,
    pub check: Program,
}

pub struct Program {
    pub descriptor: ProgramFd,
    pub id: u32,
}

/// Counts the packets that this daemon's filters have dropped. Clones share the counter.
#[derive(Clone, Default)]
pub struct GateDrops(Arc<Mutex<Option<Array<MapData, u64>>>>);

impl GateDrops {
    pub fn count(&self) -> u64 {
        let counter = self.0.lock();
        counter
            .as_ref()
            .and_then(|counter| counter.get(&0, 0).ok())
            .unwrap_or(0)
    }
}

impl Programs {
    pub fn load(drops: &GateDrops) -> Result<Self, EbpfError> {
        let mut loaded = Ebpf::load(OBJECT)?;
        let mut load = |name| -> Result<Program, ProgramError> {
            let program = classifier(loaded.program_mut(name))?;
            program.load()?;
            Ok(Program {
                descriptor: program.fd()?.try_clone()?,
                id: program.info()?.id(),
            })
        };
        let programs = Self {
            tag: load("heddle_tag")?,
            check: load("heddle_gate")?,
        };
        *drops.0.lock() = loaded.take_map(".bss").map(Array::try_from).transpose()?;
        Ok(programs)
    }
}
