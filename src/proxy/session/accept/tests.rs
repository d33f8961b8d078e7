mod connection_permits;

use super::*;

#[tokio::test(start_paused = true)]
async fn accept_backs_off_only_when_a_retry_would_fail_too() {
    let mut failures = AcceptFailures::default();
    assert!(!failures.note(&io::ErrorKind::ConnectionAborted.into()));
    let none_left = io::Error::from_raw_os_error(rustix::io::Errno::MFILE.raw_os_error());
    assert!(failures.note(&none_left));
    // The first failure is logged immediately, later ones once a second with their count.
    assert_eq!(failures.unlogged, 0);
    assert!(failures.note(&none_left) && failures.note(&none_left));
    assert_eq!(failures.unlogged, 2);
    tokio::time::advance(LOG_INTERVAL).await;
    assert!(failures.note(&none_left));
    assert_eq!(failures.unlogged, 0);
}
