use std::time::Duration;

use tokio::time::sleep;

use super::*;

fn mover(moves: &Moves) -> MoveOrdering {
    let mut client = MoveOrdering::default();
    client.begin_move(moves);
    client
}

/// Returns how long a request that arrives now is held back for clients that are moving to dedicated connections.
async fn held(moves: &Moves) -> Duration {
    let (mut client, started) = (MoveOrdering::default(), Instant::now());
    while client.must_yield(moves) {
        client.wait().expect("the request is held back").await;
    }
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn client_waits_only_for_the_preceding_move() {
    let (moves, mut plain) = (Moves::default(), MoveOrdering::default());
    let (mut first, mut second) = (mover(&moves), mover(&moves));
    assert!(!first.must_yield(&moves) && second.must_yield(&moves) && plain.must_yield(&moves));
    let _later = mover(&moves);
    first.end_move();
    assert!(!second.must_yield(&moves) && plain.must_yield(&moves));
    drop(second);
    assert!(!plain.must_yield(&moves));
}

#[tokio::test(start_paused = true)]
async fn stuck_move_times_out_and_is_waited_for_once() {
    let moves = Moves::default();
    let _stuck = mover(&moves);
    assert_eq!([held(&moves).await, held(&moves).await], [MOVE_TIMEOUT, Duration::ZERO]);
}

#[tokio::test(start_paused = true)]
async fn waiting_for_moves_is_rate_limited() {
    let (moves, began, mut waited) = (Moves::default(), Instant::now(), Duration::ZERO);
    for _ in 0..2_000 {
        let _stuck = mover(&moves);
        waited += tokio::join!(held(&moves), held(&moves)).0;
        sleep(MOVE_TIMEOUT).await;
    }
    let allowed = MOVE_WAIT_BURST + began.elapsed() / MOVE_WAIT_FRACTION;
    assert!(waited.abs_diff(allowed) <= MOVE_TIMEOUT, "{waited:?} of {allowed:?}");
}
