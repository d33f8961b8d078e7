//! Compares the proxy's table of key positions with the `COMMAND` output of real servers.

use redlock_proxy::command::adopt::{Touch, touches};
use support::{Kind, Value, shared};

/// Commands whose key positions depend on their other arguments (`movablekeys`). The proxy's table of key positions
/// handles each separately.
const MOVING: [&str; 27] = [
    "blmpop",
    "bzmpop",
    "eval",
    "eval_ro",
    "evalsha",
    "evalsha_ro",
    "fcall",
    "fcall_ro",
    "georadius",
    "georadiusbymember",
    "lmpop",
    "migrate",
    "msetex",
    "sintercard",
    "sort",
    "sort_ro",
    "xread",
    "xreadgroup",
    "zdiff",
    "zdiffstore",
    "zinter",
    "zintercard",
    "zinterstore",
    "zmpop",
    "zunion",
    "zunionstore",
    "delex",
];

/// Commands for which Redis reports Pub/Sub channel names as keys, so that a cluster can route them.
const CHANNELS: [&str; 3] = ["spublish", "ssubscribe", "sunsubscribe"];

/// Commands with subcommands. Redis reports no key positions for them, although their subcommands take keys.
const CONTAINERS: [&str; 5] = ["debug", "memory", "object", "xgroup", "xinfo"];

/// The proxy takes the first argument of a module's command for its only key. Servers report other keys for these.
fn is_irregular_module_command(name: &str) -> bool {
    ["cms.merge", "json.debug", "json.mget", "json.mset"].contains(&name) || name.starts_with("ft.")
}

#[tokio::test]
async fn keys_of_all_commands_are_where_servers_say() {
    for &kind in Kind::all() {
        let Value::Array(commands) = shared(kind, 3).await[0].command(&["COMMAND"]).await else { panic!("a list") };
        let mut compared = 0;
        for command in commands {
            let Value::Array(parts) = command else { panic!("a command") };
            let (name, arity) = (parts[0].text().to_lowercase(), parts[1].integer().unsigned_abs());
            let is_moving =
                matches!(&parts[2], Value::Array(flags) if flags.iter().any(|flag| flag.text() == "movablekeys"));
            assert!(!is_moving || MOVING.contains(&name.as_str()), "{name} finds its keys in a way of its own");
            // Dragonfly has no flag for moving keys, and lists the subcommands of ACL as commands.
            let is_skipped = |names: &[&str]| names.contains(&name.as_str());
            let is_dragonfly_only = kind == Kind::Dragonfly && (is_skipped(&MOVING) || name.contains(' '));
            if is_moving || is_dragonfly_only || is_skipped(&CHANNELS) || is_skipped(&CONTAINERS) {
                continue;
            }
            let reported = [3, 4, 5].map(|index| parts[index].integer());
            let [first, last, step] = if is_irregular_module_command(&name) { [1, 1, 1] } else { reported };
            // Long enough for two repetitions of the variadic arguments.
            let words = arity.max(7).next_multiple_of(2) + 1;
            let last = if last < 0 { i64::try_from(words).expect("the count is small") + last } else { last };
            for index in 1..words {
                let at = i64::try_from(index).expect("the count is small");
                let is_key = first > 0 && (first..=last).contains(&at) && (at - first) % step.max(1) == 0;
                let request: Vec<&str> = (0..words)
                    .map(|position| {
                        if position == 0 {
                            &*name
                        } else if position == index {
                            "meant"
                        } else {
                            "o"
                        }
                    })
                    .collect();
                let bytes = support::resp::encode_command(&request);
                let touch = touches(&bytes, words, |key| key == b"meant");
                assert_eq!(touch == Touch::Some, is_key, "{kind:?}: {}", request.join(" "));
                compared += 1;
            }
        }
        assert!(compared > 500, "only {compared} arguments");
    }
}
