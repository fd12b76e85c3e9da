//! Turns the panic of a simulation into a result. The panic hook belongs to the whole process.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    /// `Some` while this thread simulates: a panic is then a result, and is not printed.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a simulation, and returns the place and the message of its panic.
pub(crate) fn failure_of(simulation: impl FnOnce()) -> Option<String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PANIC.with_borrow_mut(|kept| match kept {
                Some(kept) if kept.is_empty() => *kept = panic.to_string(),
                Some(_) | None => usual(panic),
            });
        }));
    });
    PANIC.set(Some(String::new()));
    let result = panic::catch_unwind(AssertUnwindSafe(simulation));
    PANIC.take().filter(|_| result.is_err())
}
