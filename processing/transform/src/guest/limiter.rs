//! The growth of an instance's memory and table, against its own limit and the shared pool.

use wasmi::ResourceLimiter;
use wasmi::errors::LimiterError;

use crate::limits::{INSTANCE_BYTES, TABLE_ELEMENT_BYTES, TABLE_ELEMENTS_MAX};
use crate::memory::Charge;

#[derive(Debug)]
pub(super) struct Limiter {
    charge: Charge,
    pub(super) limit_bytes: usize,
    memory_bytes: usize,
    table_bytes: usize,
    /// The size that the module last asked for in vain, during the current record.
    pub(super) denied_bytes: Option<usize>,
    /// The pool was empty, and the module was stopped through no fault of its own.
    pub(super) is_starved: bool,
}

impl Limiter {
    pub(super) fn new(charge: Charge, limit_bytes: usize) -> Self {
        Self {
            charge,
            limit_bytes,
            memory_bytes: 0,
            table_bytes: 0,
            denied_bytes: None,
            is_starved: false,
        }
    }

    pub(super) fn charged_bytes(&self) -> usize {
        self.charge.bytes()
    }

    /// An empty pool traps: a module that saw the allocation fail might drop the record.
    fn charge(&mut self) -> Result<bool, LimiterError> {
        let bytes = INSTANCE_BYTES + self.memory_bytes + self.table_bytes;
        self.is_starved |= !self.charge.raise_to(bytes);
        match self.is_starved {
            true => Err(LimiterError::ResourceLimiterDeniedAllocation),
            false => Ok(true),
        }
    }
}

impl ResourceLimiter for Limiter {
    fn memory_growing(
        &mut self,
        _current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> Result<bool, LimiterError> {
        if desired > self.limit_bytes {
            self.denied_bytes = Some(desired);
            return Ok(false);
        }
        self.memory_bytes = desired;
        self.charge()
    }

    fn table_growing(
        &mut self,
        _current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> Result<bool, LimiterError> {
        if desired > TABLE_ELEMENTS_MAX {
            return Ok(false);
        }
        self.table_bytes = desired * TABLE_ELEMENT_BYTES;
        self.charge()
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        1
    }

    fn memories(&self) -> usize {
        1
    }
}
