//! `memcpy` for the static x86-64 binary, which `daemon/build.rs` links in place of musl's.
//!
//! musl's version uses string instructions for every length. Starting them takes longer than
//! copying a field of a record, and a record has many fields.

// The destination is in rdi, the source in rsi and the length in rdx. Each branch copies the first
// and the last bytes with moves that may overlap, so it touches nothing outside the two ranges.
std::arch::global_asm!(
    ".pushsection .text.__wrap_memcpy, \"ax\"",
    ".globl __wrap_memcpy",
    ".type __wrap_memcpy, @function",
    "__wrap_memcpy:",
    "    mov rax, rdi",
    "    cmp rdx, 16",
    "    jb .Lcopy_below_16",
    "    cmp rdx, 512",
    "    ja .Lcopy_large",
    "    sub rdx, 16",
    "    xor ecx, ecx",
    ".Lcopy_next_16:",
    "    movups xmm0, [rsi + rcx]",
    "    movups [rdi + rcx], xmm0",
    "    add rcx, 16",
    "    cmp rcx, rdx",
    "    jb .Lcopy_next_16",
    "    movups xmm0, [rsi + rdx]",
    "    movups [rdi + rdx], xmm0",
    "    ret",
    ".Lcopy_large:",
    "    mov rcx, rdx",
    "    rep movsb",
    "    ret",
    ".Lcopy_below_16:",
    "    cmp rdx, 8",
    "    jb .Lcopy_next_byte",
    "    mov rcx, [rsi]",
    "    mov [rdi], rcx",
    "    mov rcx, [rsi + rdx - 8]",
    "    mov [rdi + rdx - 8], rcx",
    ".Lcopy_done:",
    "    ret",
    ".Lcopy_next_byte:",
    "    sub rdx, 1",
    "    jb .Lcopy_done",
    "    movzx ecx, byte ptr [rsi + rdx]",
    "    mov [rdi + rdx], cl",
    "    jmp .Lcopy_next_byte",
    ".size __wrap_memcpy, . - __wrap_memcpy",
    ".popsection",
);

#[cfg(test)]
mod tests {
    unsafe extern "C" {
        fn __wrap_memcpy(destination: *mut u8, source: *const u8, length: usize) -> *mut u8;
    }

    #[test]
    fn every_length_is_copied_and_nothing_beside_it() {
        let source: Vec<u8> = (1..=251).cycle().take(700).collect();
        for length in 0..600 {
            for start in 16..33 {
                let mut expected = [0; 700];
                expected[start..][..length].copy_from_slice(&source[..length]);
                let mut actual = [0; 700];
                let destination = actual[start..].as_mut_ptr();
                // SAFETY: both ranges have at least `length` bytes, and do not overlap.
                let returned = unsafe { __wrap_memcpy(destination, source.as_ptr(), length) };
                assert_eq!(returned, destination);
                assert_eq!(actual, expected, "{length} bytes at {start}");
            }
        }
    }
}
