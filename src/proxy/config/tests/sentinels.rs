//! Primaries that are Sentinel services.

use super::*;

const A: &str = "{sentinels: ['s:1', 's:2'], service: a, database: 2, address_map: {'x:1': 'y:1'}}";
const B: &str = "{sentinels: ['t:1'], service: a, name: b, tls: true}";

#[test]
fn primary_may_be_a_service_in_every_source() {
    let list = format!("[{A}, {B}, 'c:1']");
    let flags = [A, B, "c:1"].into_iter().fold(nothing(), |given, entry| given.entry("--primary", "primaries", entry));
    let primaries = flags.config().primaries;
    assert_eq!(primaries.iter().map(ToString::to_string).collect::<Vec<_>>(), ["sentinel:a", "b", "c:1"]);
    for source in SOURCES {
        assert_eq!(nothing().key(source, &keys::PRIMARIES, &list).config().primaries, primaries);
    }
    assert_eq!(nothing().file(flags.yaml()).config().primaries, primaries);
    assert_eq!(flags.config().certificates().len(), 1);
}

#[test]
fn wrong_service_is_refused_with_advice() {
    for (entry, advice) in [
        ("{sentinels: ['s:2', 's:3'], service: a, name: z}", "is the same server as primaries[0]"),
        ("{sentinels: ['t:1'], service: a}", "has the service name of primaries[0]; give each a `name`"),
        ("{address: 'c:1', name: 'sentinel:a'}", "has the name of primaries[0]"),
        ("{sentinels: ['t:1']}", "needs both"),
        ("{service: b}", "needs both"),
        ("{sentinels: ['t:1'], service: b, address: 'c:1'}", "`address_map` and `name` are"),
        ("{sentinels: ['t:1'], service: b, name: 'two words'}", "is no name"),
        ("{sentinels: [{address: 't:1', name: z}], service: b}", "sentinels[0].name: is not known here"),
        ("{sentinels: ['t:1'], service: b", "is no mapping"),
    ] {
        let refusal = nothing().entry("--primary", "primaries", A).entry("--primary", "primaries", entry).refusal();
        assert!(refusal.contains("primaries[1]") && refusal.contains(advice), "{entry}: {refusal}");
    }
}

#[test]
fn risky_uses_of_a_service_get_warnings() {
    let given = || nothing().flag("primaries", &format!("[{A}, {B}, 'c:1']"));
    assert_eq!(given().warnings(), [""; 0]);
    assert!(given().flag("quarantine", "off").warnings().concat().contains("a failover can grant a lock twice"));
    assert!(given().flag("upstream", A).warnings().concat().contains("is one of the primaries"));
}

#[test]
fn reload_renews_the_passwords_of_each_service() {
    let load = |[first, second, sentinel]: [&str; 3]| {
        let list = format!(
            "[{{sentinels: ['s:1'], service: a, name: a, password: {first}}}, \
              {{sentinels: ['redis://:{sentinel}@t:1'], service: a, name: b, password: {second}}}]"
        );
        nothing().flag("primaries", &list).load().expect("valid")
    };
    let mut running = load(["one", "two", "three"]);
    let in_use = running.config.primaries.clone();
    let changes = running.reload(load(["one", "four", "five"]));
    assert_eq!(changes, Changes { now: vec!["primaries"], at_restart: Vec::new() });
    assert_eq!(in_use, load(["one", "four", "five"]).config.primaries);
    assert!(!running.to_yaml().contains("five"));
}
