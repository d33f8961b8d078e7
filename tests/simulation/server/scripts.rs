//! Runs every script on the simulated server and on real ones, with the same generated keys and arguments. The replies
//! and the keys afterwards must agree.
//!
//! A real server's clock moves on. So all times are multiples of a [`STEP`], and are rounded to one for the comparison.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use redlock_locks::entropy::token_checksum;
use redlock_locks::lock::{KEY_BLOCKER, Owner, Permits, Token};
use redlock_locks::primary::scripts::{self, Script};
use redlock_locks::protocol::Answer;
use support::{ByteClient, Cluster, Kind, Random, Server, ServerOptions, Value, from_environment};

use super::lua;
use super::resp::Command;
use super::store::{self, Entry, Store};

/// Ten minutes, in milliseconds.
const STEP: i64 = 600_000;
/// A `2` marks the keys that belong to `b` in a call for both locks.
const KEYS: [&str; 18] = [
    "a",
    "b",
    "fence:a",
    "fence:b",
    "guard",
    "owner",
    "note",
    "key_note",
    "guard2",
    "owner2",
    "note2",
    "key_note2",
    "count",
    "marker",
    "members",
    "claim",
    "seal",
    "report",
];
const MARKERS: [&str; 3] =
    ["1 main 3 600000 run 01 sound", "1 main 3 7200000 run 02 grace", "2 other 3 600000 next 03 forgot"];
/// Seals without their stamps.
const SEALS: [&str; 5] =
    ["1 run 01 log", "1 run 01 saved:1.2", "1 run 01 void:7", "1 next 03 loaded:saved", "1 run - log"];
const NUMBERS: [&str; 3] = ["7", "1763765000000001", "1763765000000002"];
const READ_ONLY: [&str; 4] = ["shared_list", "repair_read", "repair_read_many", "refill_read"];
const CLAIMS: [&str; 4] = ["01 7 0", "01 8 0", "02 8 0", "01 77 0"];

type Words = Vec<String>;

/// How a proxy names the keys of a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Plain,
    /// The primary is one hash slot of a cluster, so all keys have one hash tag.
    OneSlot,
    /// The primary is a cluster of one shard, so several keys are passed as arguments, and no calls are grouped.
    OneShard,
}

impl Dialect {
    fn key(self, name: &str) -> String {
        if self == Self::OneSlot { format!("{{redlock:0}}{name}") } else { name.to_owned() }
    }

    /// Translates a command whose first argument is its only key.
    fn command(self, command: &Words) -> Words {
        let mut command = command.clone();
        command[1] = self.key(&command[1]);
        command
    }

    fn eval(self, script: &Script, keys: &[String], mut arguments: Words) -> Words {
        // These arguments are compared with keys.
        match script.name() {
            "refill_read" => arguments[0] = self.key(&arguments[0]),
            "refill_write" => arguments[1] = self.key(&arguments[1]),
            _ => {}
        }
        let (source, count) = (script.source(), keys.len().to_string());
        let flags = String::from_utf8_lossy(scripts::UNDECLARED_KEYS);
        let head = match script.name() {
            _ if self != Self::OneShard || keys.len() == 1 => words(&["EVAL", source, &count]),
            "repair" | "reclaim" | "release_with_tombstone" | "permit" => {
                words(&["EVAL", &format!("{flags}{source}"), "0"])
            }
            _ => words(&["EVAL", &format!("{flags}{}{source}", *scripts::KEYS_FROM_ARGUMENTS), "0", &count]),
        };
        [head, keys.iter().map(|key| self.key(key)).collect(), arguments].concat()
    }
}

/// Draws keys and arguments from so few values that they often match.
struct Generator {
    random: Random,
    exclusive: Vec<String>,
    readers: Vec<String>,
    adopted: Vec<String>,
    /// The values of the keys, which arguments prefer.
    stored: Vec<String>,
}

impl Generator {
    fn new(seed: u64) -> Self {
        let token = |owner: Option<&'static str>, byte| {
            let mut bytes = [byte; 20];
            if let Some(size) = Permits::new(i64::from(byte % 4)) {
                Token::mark_size(&mut bytes, size);
            }
            let checksum = token_checksum(&bytes);
            bytes[16..].copy_from_slice(&checksum);
            let owner = owner.map(|name| Owner::new(Bytes::from(name)).expect("a short name"));
            String::from_utf8(Token::sign(owner.as_ref(), bytes).as_bytes().to_vec()).expect("ASCII")
        };
        let exclusive =
            vec![token(None, 0xa1), token(Some("me"), 0xa2), token(Some("me"), 0xa3), token(Some("you"), 0xa4)];
        let entry = |token: &String| format!(":{}", &token[token.len() - 40..]);
        let members = exclusive.iter().cloned().chain(exclusive.iter().map(entry));
        let readers = members.map(|member| format!("{member}.shared")).collect();
        // 1E2 could be misread as an exponent.
        let ballots = [
            [0, 0, 0],
            [9, 9, 9],
            [9, 9, 0x1e2],
            [0x1e2, 0x1e2, 0x1e2],
            [0xfff_ffff, 10, 10],
            [0xfff_ffff, 0, 0xfff_ffff],
        ];
        let record = |[version, accepted, promised]: [u32; 3]| {
            format!("v:A0000000000001BA110{version:07X}{accepted:07X}{promised:07X}")
        };
        let mut adopted: Vec<String> = ballots.map(record).into();
        adopted.push(adopted[1].replace("v:A", "v:B"));
        Self { random: Random::new(seed), exclusive, readers, adopted, stored: Vec::new() }
    }

    fn pick(&mut self, choices: &[impl AsRef<str>]) -> String {
        let stored: Vec<_> = choices.iter().filter(|it| self.stored.iter().any(|value| value == it.as_ref())).collect();
        let choices = if stored.is_empty() || self.random.percent(25) { choices.iter().collect() } else { stored };
        self.random.pick(&choices).as_ref().to_owned()
    }

    fn ttl(&mut self) -> String {
        (self.random.pick(&[2, 4, 6]) * STEP).to_string()
    }

    fn token(&mut self, kind: &str) -> String {
        let tokens = match kind {
            "exclusive" => self.exclusive.clone(),
            "shared" => self.readers.clone(),
            _ => self.adopted.clone(),
        };
        self.pick(&tokens)
    }

    /// Returns the commands that create the keys.
    fn keys(&mut self, now_ms: i64) -> Vec<Words> {
        self.stored.clear();
        let mut commands = Vec::from(KEYS.map(|key| words(&["DEL", key])));
        for key in KEYS {
            let role = key.trim_end_matches('2');
            let value = match (role, self.random.below(10)) {
                ("a" | "b", 0..3) | ("fence:a" | "fence:b", 0) => {
                    commands.extend(self.set(key, now_ms));
                    continue;
                }
                (_, 9) | ("guard" | "owner" | "note" | "count", 0..5) => continue,
                ("a" | "b", 3..6) => self.token("exclusive"),
                ("a" | "b", 6 | 7) => self.token("adopted"),
                ("a" | "b", _) => {
                    let legacy = format!("v:A0000000000001{}", "7".repeat(26));
                    self.pick(&[KEY_BLOCKER, KEY_BLOCKER, "data", &legacy, &"7".repeat(40), &"long".repeat(1_100)])
                }
                ("fence:a" | "fence:b", 1) => "data".to_owned(),
                ("fence:a" | "fence:b" | "count", _) => {
                    self.pick(if key == "count" { &NUMBERS[..1] } else { &NUMBERS })
                }
                ("guard" | "owner", _) => {
                    self.pick(&["ended".to_owned(), format!("7 {}", MARKERS[0]), format!("77 {}", MARKERS[0])])
                }
                ("report", _) => self.pick(&["10 20 0 open", "10 20 3 open", "10 30 0 refuted", "12 20 0 refuted"]),
                ("note", _) => self.pick(&["held", "held", "ended"]),
                ("key_note", 0..3) => "shared".to_owned(),
                ("key_note", _) => self.token("exclusive"),
                // A stamp that the clock has not reached stays as it is, so both servers have the same.
                ("seal", _) => format!("{} {}", self.pick(&SEALS), now_ms + 1_000 * STEP),
                ("claim", _) => self.pick(&CLAIMS),
                _ => self.pick(&MARKERS),
            };
            let (ttl, lasts) =
                (self.ttl(), key == "marker" || !matches!(role, "guard" | "report") && self.random.percent(10));
            commands.push(words(&["SET", key, &value, "PX", &ttl][..if lasts { 3 } else { 5 }]));
            self.stored.extend(value.rsplit_once(' ').filter(|_| key == "seal").map(|(body, _)| body.to_owned()));
            self.stored.push(value);
        }
        commands
    }

    /// Returns the commands that create a shared lock or, rarely, an application's sorted set.
    fn set(&mut self, key: &str, now_ms: i64) -> Vec<Words> {
        // Distinct scores, of which the arguments' differ too: the order of equal ones would depend on the clock.
        let mut steps = vec![self.random.pick(&[1, 3, 5, 7])];
        steps.extend([-1, -3].into_iter().take(self.random.below(3)));
        steps.extend(self.random.percent(30).then_some(9));
        let mut commands = Vec::new();
        for (step, reader) in steps.iter().zip(self.readers.iter().cycle().skip(self.random.below(8))) {
            let member = if self.random.percent(5) { format!("member{step}") } else { reader.clone() };
            commands.push(words(&["ZADD", key, &(now_ms + step * STEP).to_string(), &member]));
            self.stored.push(member);
        }
        commands.push(words(&["PEXPIRE", key, &(steps.iter().max().expect("not empty") * STEP).to_string()]));
        commands
    }

    /// Returns the keys and the arguments for a call.
    fn call(&mut self, name: &str) -> (Words, Words) {
        if let Some(single) = name.strip_suffix("_many") {
            let (first, second) = (self.call(single), self.call(single));
            let keys = second.0.into_iter().map(|key| match key.as_str() {
                "a" => "b".to_owned(),
                "fence:a" => "fence:b".to_owned(),
                "count" | "marker" => key,
                _ => key + "2",
            });
            return (first.0.into_iter().chain(keys).collect(), [first.1, second.1].concat());
        }
        let (ttl, marker, kind) =
            (self.ttl(), self.pick(&MARKERS), self.random.pick(&["exclusive", "shared", "adopted"]));
        let (token, other) = (self.token(kind), self.token("exclusive"));
        let (keys, arguments): (&[&str], &[&str]) = match name {
            "trial" => (&["a"], &[]),
            "release" => (&["a"], &[&other]),
            "release_adopted" => (&["a"], &[&self.token("adopted")]),
            "release_with_tombstone" => (&["a", "guard"], &[&token, kind, &ttl]),
            "extend" => (&["a"], &[&other, &ttl]),
            "take_over" => (&["a"], &[&other, &self.token("exclusive"), &ttl]),
            "accept" if self.random.percent(50) => (&["a"], &[&self.token("adopted"), &ttl, "prolong"]),
            "accept" => (&["a"], &[&self.token("adopted"), &ttl]),
            "raise" => (&["fence:a"], &[self.random.pick(&NUMBERS), &ttl]),
            "shared_take" | "shared_extend" => (&["a"], &[&self.token("shared"), &ttl]),
            "store_step" => {
                let step =
                    [self.random.pick(&["3", "300"]), &ttl, self.random.pick(&["1", "9000000000000"]), "10", "25"];
                return (words(&["count", "report"]), words(&step[..self.random.pick(&[3, 5])]));
            }
            "refute_step" => (&["count", "report"], &["10", "20"]),
            "shared_release" => (&["a"], &[&self.token("shared")]),
            "shared_list" => (&["a"], &[self.random.pick(&["1", "2", "500"]), self.random.pick(&["0", "1", "500"])]),
            "repair_read" => (&["a"], &[&token, kind]),
            "repair" => {
                let step = self
                    .random
                    .pick(&["claim", "write", "write", "write", "abandon", "bar", "revoke", "condemn", "delete"]);
                let millis = if step == "write" { (self.random.pick(&[-7, 2, 4]) * STEP).to_string() } else { ttl };
                (
                    &["a", "guard", self.random.pick(&["guard", "owner"]), "marker"],
                    &[step, &token, kind, self.random.pick(&["7", "7", "7", "-7"]), &{ millis }],
                )
            }
            "reclaim" => {
                let (step, kind) =
                    (self.random.pick(&["renew", "create", "end"]), self.random.pick(&["exclusive", "shared"]));
                (
                    &["a", "note", "count", "guard", "marker", "key_note"],
                    &[&marker, step, &self.token(kind), kind, &ttl, "4800000", self.random.pick(&["0", "0", "1"])],
                )
            }
            "permit" => return self.permit_call(),
            "negotiate" | "mark" | "seal" | "record_evictions" => return self.bookkeeping_call(name, &marker),
            "refill_read" => (
                &["a", "b", "members"],
                &["members", "4096", self.random.pick(&["1", "2", "10000"]), self.random.pick(&["1", "1000"]), "-inf"],
            ),
            "refill_write" => {
                let head = words(&[&marker, self.random.pick(&["", "fence:"]), "4096"]);
                return (
                    words(&["marker", "a", "b", "fence:a"]),
                    [head, self.edits("a"), self.edits("b"), self.edits("fence:a")].concat(),
                );
            }
            "refill_claim" => (&["marker", "claim"], &[&marker, "01", "7", "1 2 3 4", &ttl]),
            "refill_finish" => (&["marker", "claim", "vector"], &[&marker, MARKERS[0], " +waited since 0.1"]),
            "prolong" => (&["a"], &[&ttl]),
            _ => panic!("no arguments are generated for {name}"),
        };
        (words(keys), words(arguments))
    }

    /// `b` is the semaphore's name.
    fn permit_call(&mut self) -> (Words, Words) {
        let step = self.random.pick(&["take", "take_over", "extend", "reclaim", "release", "release_with_tombstone"]);
        let (keys, arguments) = self.call(if step == "take" { "extend" } else { step });
        ([words(&["b"]), keys].concat(), [arguments, words(&[step])].concat())
    }

    fn bookkeeping_call(&mut self, name: &str, marker: &str) -> (Words, Words) {
        let ([a, b, c, d], flag) = (std::array::from_fn(|_| self.marker_or_none()), self.random.pick(&["0", "1"]));
        let (keys, arguments): (&[&str], &[&str]) = match name {
            "negotiate" => (&["members"], &[&a, marker]),
            "mark" => (
                &["marker", "members", "absent", "claim", "note", "seal"][..self.random.pick(&[5, 6])],
                &[&a, &b, "", &c, &d, ""],
            ),
            "seal" => (
                &["marker", "seal"],
                &[&a, &self.pick(&SEALS), self.random.pick(&["", SEALS[0], SEALS[1]]), self.random.pick(&NUMBERS)],
            ),
            _ => {
                let (tag, evicted) = (self.random.pick(&["1", "f"]), self.random.pick(&["none", "new", "some"]));
                (&["count", "marker"], &[&self.pick(&["", "7"]), "8", "main", tag, evicted, flag])
            }
        };
        (words(keys), words(arguments))
    }

    fn marker_or_none(&mut self) -> String {
        if self.random.percent(15) { String::new() } else { self.pick(&MARKERS) }
    }

    /// Returns the arguments for one group of a refill's edits.
    fn edits(&mut self, key: &str) -> Words {
        let kinds: &[&str] = if key == "fence:a" {
            &["raise", "raise", "keep"]
        } else {
            &["put", "delete", "join", "leave", "prolong", "stay", "offer", "visit"]
        };
        let (kind, ttl) = (self.random.pick(kinds), self.ttl());
        match kind {
            "raise" | "keep" => words(&[kind, "1", &ttl, &self.pick(&NUMBERS)]),
            "put" | "delete" | "prolong" | "offer" => words(&[kind, "1", &ttl, &self.token("exclusive")]),
            _ => {
                let first = self.token("shared");
                let second = self.readers.iter().find(|it| **it != first).expect("several readers");
                words(&[kind, "2", &ttl, &first, &(8 * STEP).to_string(), second])
            }
        }
    }
}

fn words(words: &[&str]) -> Words {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Describes a reply without what legitimately differs: the exact times, and the wording of errors.
fn comparable(reply: &Answer, now_ms: i64) -> String {
    let steps = |millis: i64| format!("{} steps", (millis + STEP / 2).div_euclid(STEP));
    match reply {
        Answer::Integer(millis) if millis.abs() > STEP / 2 => steps(*millis),
        Answer::Bulk(text) => {
            let text = std::str::from_utf8(text).expect("ASCII");
            let (head, last_word) = text.rsplit_once(' ').unwrap_or(("", text));
            match last_word.parse::<i64>() {
                Ok(score) if head.is_empty() && (score - now_ms).abs() < 100 * STEP => steps(score - now_ms),
                // A stray's guard ends with its record's time left.
                Ok(left) if !head.is_empty() && (STEP / 2..100 * STEP).contains(&left) => {
                    format!("{head} {}", steps(left))
                }
                _ => format!("{text:?}"),
            }
        }
        Answer::Error(text) if text.windows(9).any(|word| word == b"WRONGTYPE") => "WRONGTYPE".to_owned(),
        Answer::Error(_) => "error".to_owned(),
        Answer::Array(all) => {
            format!("[{}]", all.iter().map(|it| comparable(it, now_ms)).collect::<Vec<_>>().join(" "))
        }
        other => format!("{other:?}"),
    }
}

fn simulate(store: &mut Store, script: &Script, key_count: usize, words: &[&[u8]]) -> Answer {
    let (source, key_count) = (script.source().as_bytes(), key_count.to_string());
    lua::run(store, source, &Command::of([&[b"EVAL", source, key_count.as_bytes()], words].concat()), None)
}

pub(super) fn answer(value: Value) -> Answer {
    match value {
        Value::Error(text) => Answer::Error(text.into()),
        Value::Integer(number) => Answer::Integer(number),
        Value::Array(values) => Answer::Array(values.into_iter().map(answer).collect()),
        value if value.is_null() => Answer::Null,
        value => Answer::Bulk(value.text().into()),
    }
}

fn bytes(words: &[String]) -> Vec<&[u8]> {
    words.iter().map(String::as_bytes).collect()
}

async fn pipeline(server: &mut ByteClient, commands: &[Words]) -> Vec<Answer> {
    server
        .send_raw(commands.iter().flat_map(|command| support::resp::encode_command(command)).collect::<Vec<u8>>())
        .await;
    let mut replies = Vec::new();
    for _ in commands {
        replies.push(answer(server.read_reply().await));
    }
    replies
}

/// Compares one call, and returns its reply and whether it changed a key.
async fn compare(
    server: &mut ByteClient,
    dialect: Dialect,
    script: &Script,
    generator: &mut Generator,
    case: &str,
) -> (String, bool) {
    let now_ms = match &server.call(&["TIME"]).await.items()[0] {
        Value::Integer(seconds) => seconds * 1_000,
        seconds => seconds.text().parse::<i64>().expect("seconds") * 1_000,
    };
    let (setup, (keys, arguments)) = (generator.keys(now_ms), generator.call(script.name()));
    let reads = KEYS
        .iter()
        .flat_map(|key| [&["GET", key][..], &["PTTL", key], &["ZRANGE", key, "0", "-1", "withscores"]].map(words));
    let (reads, call): (Vec<Words>, Words) = (reads.collect(), [&keys[..], &arguments].concat());
    let mut commands: Vec<Words> = setup.iter().chain(&reads).map(|command| dialect.command(command)).collect();
    commands.insert(setup.len(), dialect.eval(script, &keys, arguments));
    let real = pipeline(server, &commands).await.split_off(setup.len());

    let mut store = Store::default();
    store.micros = now_ms.cast_unsigned() * 1_000;
    for command in &setup {
        store.run(&bytes(command));
    }
    store.changed.clear();
    let mut simulated = vec![simulate(&mut store, script, keys.len(), &bytes(&call))];
    let has_written = !store.changed.is_empty();
    simulated.extend(reads.iter().map(|command| store.run(&bytes(command))));

    for ((real, simulated), command) in real.iter().zip(&simulated).zip([&call].into_iter().chain(&reads)) {
        let context = || format!("{case}: {} {call:?} after {setup:#?}\n{command:?}: {real:?}", script.name());
        assert_eq!(comparable(real, now_ms), comparable(simulated, now_ms), "{}", context());
    }
    (comparable(&simulated[0], now_ms), has_written)
}

/// Returns the keys' contents, to the millisecond.
fn contents(store: &mut Store) -> Vec<Option<Entry>> {
    KEYS.iter().map(|key| store.get(key.as_bytes()).cloned()).collect()
}

/// These two have a second implementation of their usual cases. They document what differs for a key of another type or
/// without an expiry.
#[test]
fn grouped_reclaims_and_repairs_do_what_single_ones_do() {
    for (many, single) in [(&scripts::RECLAIM_MANY, &scripts::RECLAIM), (&scripts::REPAIR_MANY, &scripts::REPAIR)] {
        let mut usual_writes = 0;
        for seed in 0..4_000 {
            let (mut generator, mut grouped) = (Generator::new(seed), Store::default());
            grouped.micros = 1_000 * 100 * STEP.cast_unsigned();
            let mut setup = generator.keys(grouped.now_ms());
            // Most of the usual cases need free keys, and a repair's write needs its guards.
            setup.extend((seed % 2 == 0).then(|| words(&["DEL", "a", "b"])));
            if seed % 4 == 0 {
                let (claim, ttl) = (format!("7 {}", MARKERS[0]), generator.ttl());
                setup.push(words(&["SET", "marker", MARKERS[0]]));
                setup.extend(["guard", "owner", "guard2"].map(|key| words(&["SET", key, &claim, "PX", &ttl])));
            }
            for command in &setup {
                grouped.run(&bytes(command));
            }
            for key in [b"a", b"b"] {
                grouped.get(key).map(|record| record.expires_ms.get_or_insert(101 * STEP));
            }
            let (before, mut separate) = (contents(&mut grouped), grouped.clone());
            let (keys, arguments) = generator.call(many.name());
            let halves = keys.chunks(keys.len() / 2).zip(arguments.chunks(arguments.len() / 2));
            let mut expected = Vec::new();
            let mut has_other_type = false;
            for ((keys, arguments), record) in halves.zip(&before) {
                let is_exclusive = arguments.iter().any(|word| word == "exclusive");
                has_other_type |= is_exclusive && matches!(record, Some(Entry { value: store::Value::Set(_), .. }));
                expected.push(simulate(&mut separate, single, keys.len(), &bytes(&[keys, arguments].concat())));
                let is_stored = record.is_none() && separate.get(keys[0].as_bytes()).is_some();
                usual_writes += usize::from(is_exclusive && is_stored);
            }
            let call = [keys.clone(), arguments].concat();
            let reply = simulate(&mut grouped, many, keys.len(), &bytes(&call));
            let (grouped, separate) = (contents(&mut grouped), contents(&mut separate));
            let case = || format!("seed {seed}: {} {call:?} after {setup:#?}", many.name());
            assert_eq!(grouped[..2], separate[..2], "the records, {}", case());
            if !has_other_type {
                assert_eq!(reply, Answer::Array(expected), "{}", case());
                for ((key, grouped), separate) in KEYS.iter().zip(grouped).zip(separate) {
                    assert_eq!(grouped, separate, "{key}, {}", case());
                }
            }
        }
        assert!(usual_writes > 50, "{} stored only {usual_writes} exclusive locks", many.name());
    }
}

#[tokio::test]
async fn every_script_does_the_same_on_real_servers() {
    let cases = from_environment("REDLOCK_SEEDS").unwrap_or(1_000).div_ceil(5).max(100);
    for &kind in Kind::all() {
        let server = Server::start(kind, ServerOptions::default()).await;
        let (mut client, mut outcomes) = (server.connect().await, BTreeMap::<_, BTreeSet<_>>::new());
        for seed in 0..cases {
            let mut generator = Generator::new(seed);
            for script in comparable_scripts() {
                let outcome =
                    compare(&mut client, Dialect::Plain, script, &mut generator, &format!("{kind}, seed {seed}")).await;
                outcomes.entry(script.name()).or_default().insert(outcome);
            }
        }
        // Guard against arguments that never match.
        for (name, outcomes) in outcomes.iter().filter(|(name, _)| **name != "trial") {
            let only_reads = READ_ONLY.contains(name);
            assert!(outcomes.len() > 1 && outcomes.iter().any(|it| it.1) != only_reads, "{name}: {outcomes:?}");
        }
    }
}

/// Each server has its own cursors and order for `SCAN`. The tests of `RLOCKS` run that script on both kinds.
fn comparable_scripts() -> impl Iterator<Item = &'static Script> {
    scripts::ALL.iter().copied().filter(|script| script.name() != "scan_locks")
}

/// A cluster differs in which keys a script may reach. So each script runs until it has had its effect a few times.
async fn compare_on_clusters(dialect: Dialect) {
    for &kind in Kind::all() {
        let cluster = Cluster::start(kind, 1, 0).await;
        let mut client = ByteClient::connect(&cluster.address(0)).await;
        for script in comparable_scripts().filter(|it| dialect == Dialect::OneSlot || !it.name().ends_with("_many")) {
            let only_reads = script.name() == "trial" || READ_ONLY.contains(&script.name());
            // These have several steps, each of which touches other keys.
            let has_steps = dialect == Dialect::OneShard && ["repair", "reclaim", "permit"].contains(&script.name());
            let (mut missing, mut seeds) = (if has_steps { 60 } else { 5 }, 0..2_000);
            while missing > 0 {
                let seed = seeds.next().unwrap_or_else(|| panic!("{} hardly ever writes", script.name()));
                let case = format!("{kind}, {dialect:?}, seed {seed}");
                let (_, has_written) = compare(&mut client, dialect, script, &mut Generator::new(seed), &case).await;
                missing -= usize::from(has_written || only_reads);
            }
        }
    }
}

#[tokio::test]
async fn every_script_does_the_same_in_one_slot_on_real_servers() {
    compare_on_clusters(Dialect::OneSlot).await;
}

#[tokio::test]
async fn every_script_does_the_same_in_one_shard_on_real_servers() {
    compare_on_clusters(Dialect::OneShard).await;
}
