use super::*;

#[test]
fn the_last_proxy_is_reached_within_a_third_of_the_ttl() {
    for (ttl, count) in
        [1, 7, 30, 900].map(Duration::from_secs).into_iter().flat_map(|ttl| (2..9).map(move |n| (ttl, n)))
    {
        let probes = Probes::new(ttl, Rotation::new(count as usize).expect("there are some"));
        assert!(probes.interval + probes.timeout * (count - 1) < ttl / 3, "{probes:?} for {count} and {ttl:?}");
    }
}
