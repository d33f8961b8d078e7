use std::time::Duration;

use super::*;

fn host(number: u8) -> SocketAddr {
    ([127, 0, 0, number], 6379).into()
}

/// Cycles through `answers`, each of which takes `delay`. An empty one fails. The peer is host 1.
async fn others(answers: &[&[u8]], delay: Duration) -> Option<Vec<SocketAddr>> {
    let mut answers = answers.iter().cycle();
    let lookup = || {
        let answer = answers.next().filter(|answer| !answer.is_empty());
        async move {
            sleep(delay).await;
            Ok(answer.ok_or(io::ErrorKind::TimedOut)?.iter().copied().map(host).collect())
        }
    };
    other_addresses_by(lookup, &[host(1).ip()]).await
}

#[tokio::test(start_paused = true)]
async fn a_name_has_moved_if_no_answer_has_the_peer() {
    for delay in [Duration::ZERO, Duration::from_secs(5)] {
        assert_eq!(others(&[&[2], &[3, 2]], delay).await, Some(vec![host(2), host(3)]));
    }
    assert_eq!(others(&[&[2], &[]], Duration::ZERO).await, Some(vec![host(2)]));
}

#[tokio::test(start_paused = true)]
async fn rotating_answers_and_failures_are_no_move() {
    assert_eq!(others(&[&[2, 1]], Duration::ZERO).await, None);
    assert_eq!(others(&[&[2], &[3], &[], &[4], &[1]], Duration::ZERO).await, None);
    assert_eq!(others(&[&[]], Duration::ZERO).await, None);
    assert_eq!(others(&[&[2], &[]], Duration::from_secs(5)).await, None);
}

#[test]
fn only_names_can_move() {
    let can_move = |host: &str| movable(&Address::Tcp { host: host.to_owned(), port: 1 }).is_some();
    assert!(can_move("redis") && can_move("localhost.example"));
    assert!(!["10.0.0.1", "::1", "fe80::1%eth0", "localhost"].into_iter().any(can_move));
}
