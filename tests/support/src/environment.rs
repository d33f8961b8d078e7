//! Environment variables that scale a test up or set its seed.

/// Parses the variable `name` as a number. Returns `None` if it is unset, and panics if it is not a number.
pub fn from_environment(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name}={value} is not a number")))
}
