//! Turns the panic of a failed measurement into an error, so that the other measurements can continue.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs the measurement, and catches its panic.
///
/// # Errors
/// The message of the panic.
pub fn caught<T>(measure: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(measure)).map_err(|panic| {
        let reason = panic.downcast_ref::<String>().map(String::as_str);
        reason.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("see standard error").to_owned()
    })
}
