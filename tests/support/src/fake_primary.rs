//! What the unit tests' implementations of `LockNode` have in common.

/// Implements the methods of `LockNode` for a primary without a link or a membership. `$engine` is the crate that
/// exports the trait. With `unlimited`, it never runs out of capacity.
#[macro_export]
macro_rules! fake_primary {
    ($engine:ident, unlimited) => {
        $crate::fake_primary!($engine);

        fn free_capacity(&self) -> Option<usize> {
            Some(usize::MAX)
        }

        fn silent_for(&self) -> std::time::Duration {
            std::time::Duration::ZERO
        }

        fn notify_on_capacity(&self, _: std::sync::Arc<tokio::sync::Notify>) {}
    };
    ($engine:ident) => {
        fn name(&self) -> &str {
            self.address()
        }

        fn round_trip(&self) -> Option<std::time::Duration> {
            None
        }

        fn grace(&self) -> Option<$engine::primary::members::Grace> {
            None
        }

        fn window(&self) -> Option<usize> {
            None
        }

        fn widen_window(&self, _: usize) {}

        fn is_being_refilled(&self) -> bool {
            false
        }

        fn takes_repairs(&self) -> bool {
            false
        }

        fn last_error(&self) -> Option<String> {
            None
        }
    };
}
