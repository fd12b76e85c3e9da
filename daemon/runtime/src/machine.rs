//! Facts about the machine, for diagnostics.

/// The machine's RAM in bytes.
pub fn memory_bytes() -> u64 {
    let system = rustix::system::sysinfo();
    let bytes = u128::from(system.totalram) * u128::from(system.mem_unit);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// Whether shards started by this process would use io_uring.
pub fn has_io_uring() -> bool {
    monoio::utils::detect_uring()
}
