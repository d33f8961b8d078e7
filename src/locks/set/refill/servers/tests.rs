use super::*;

#[tokio::test(start_paused = true)]
async fn requests_take_turns_until_they_fall_behind() {
    let pacer = Pacer::new();
    for _ in 0..100 {
        assert!(pacer.wait(0).await.is_some());
    }
    let (began, slow) = (Instant::now(), pacer.wait(0).await);
    assert!(slow.is_some() && pacer.wait(0).await.is_none());
    assert!(began.elapsed() >= REFILL_REQUEST_INTERVAL * 100, "requests are delayed until their scheduled start");

    tokio::time::sleep(Duration::from_secs(60)).await;
    drop(slow);
    let mut at_once = 0;
    while pacer.wait(0).await.is_none() {
        at_once += 1;
    }
    assert_eq!(REFILL_REQUEST_INTERVAL * (at_once - 1), REFILL_MAX_LAG, "catching up after a pause is bounded");
}

#[tokio::test(start_paused = true)]
async fn a_larger_refill_gets_no_more_time() {
    for factor in [1, 10] {
        let (pacer, began) = (Pacer::new(), Instant::now());
        for _ in 0..1_000 * factor {
            drop(pacer.wait(u64::from(REFILL_PACED_LOCKS * factor)).await);
        }
        assert_eq!(*pacer.due.lock() - began, REFILL_REQUEST_INTERVAL * 1_000);
    }
}

#[test]
fn only_unchanged_strings_are_read_without_the_script() {
    let [one, other, long] =
        ["a".to_owned(), "b".to_owned(), "c".repeat(HOLDER_BYTES + 1)].map(|text| Answer::Bulk(text.into()));
    let none = Answer::Null;
    assert!(unchanged_string(&one, &Answer::Integer(5), &one) == Some(Stored::Text("a".into(), 5)));
    assert!(unchanged_string(&one, &Answer::Integer(-2), &other) == Some(Stored::Nothing));
    for (before, left, after) in
        [(&one, 5, &other), (&one, 5, &none), (&none, 5, &one), (&none, 5, &none), (&one, -1, &one), (&long, 5, &long)]
    {
        assert!(unchanged_string(before, &Answer::Integer(left), after).is_none(), "{before:?} {left} {after:?}");
    }
}
