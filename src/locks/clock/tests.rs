use super::*;

#[test]
fn the_system_clock_does_not_go_back() {
    let moments: Vec<Moment> = (0..1_000).map(|_| Clock::System.now()).collect();
    assert!(moments.is_sorted());
    assert!(moments[0] > Moment::from_micros(0));
}

#[test]
fn read_once_freezes_time_only_while_it_runs() {
    let later = || {
        std::thread::sleep(std::time::Duration::from_millis(1));
        (Clock::System.now(), instant())
    };
    let [first, inner, last] = read_once(|| [later(), read_once(later), later()]);
    assert_eq!([inner, last], [first; 2]);
    assert!(std::panic::catch_unwind(|| read_once(|| panic!("{:?}", later()))).is_err());
    let times = [first, later(), later(), read_once(later)];
    assert!(times.is_sorted_by(|one, next| one.0 < next.0 && one.1 < next.1), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn the_runtime_clock_moves_only_with_the_runtime() {
    let clock = Clock::runtime();
    let start = clock.now();
    tokio::time::advance(std::time::Duration::from_millis(1_500)).await;
    assert_eq!(clock.now().since(start).as_micros(), 1_500_000);
}
