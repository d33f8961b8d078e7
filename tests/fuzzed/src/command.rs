//! Commands: checks parsing and error messages.
//!
//! The input is a client's byte stream, as for `request`. Each request in it is routed as a session would route it.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use redlock_core::lock::{Drift, RESERVED_PREFIX, Resource, Ttl};
use redlock_proxy::command::table::{
    Action, Keys, {self},
};
use redlock_proxy::command::{
    CommandError, CommandLimits, LockCommand, Options, Rbreak, Rextend, Rlock, Rlocks, Rmextend, Rmlock, Rmunlock,
    Runlock,
};
use redlock_proxy::limits::{KEYS_PER_COMMAND, OWNER_BYTES, SESSION_TTL_MS};
use redlock_proxy::router::{Destination, ProxyPassword, Route, SessionMode, destination, needs_another_word, route};
use redlock_resp::{Peeked, Reply, Request, RequestDecoder, RequestDelimiter, RequestLimits, Version, encode_request};

const LIMITS: RequestLimits =
    RequestLimits { elements: 1_024, bulk_bytes: 1_048_576, request_bytes: 1_048_576, unauthenticated: false };
/// The maximum length, in bytes, that this fuzz target accepts for an error reply from the proxy.
const LINE_BYTES: usize = 1_024;
/// The key length limit in this fuzz target, small enough for short inputs to exceed.
const KEY_BYTES: usize = 20;
const MAX_TTL_MS: u64 = 60_000;
const MAX_WAIT_MS: u64 = 3_600_000;

/// Fuzz target: decodes `data` as a client's requests and routes each one. Panics if a parsed command differs from its
/// request.
pub fn command(data: &[u8]) {
    let (mut decoder, mut buffer) = (RequestDecoder::default(), BytesMut::from(data));
    while let Ok(Some(request)) = decoder.decode(&mut buffer, &LIMITS) {
        for version in [Version::Resp2, Version::Resp3] {
            for mode in [SessionMode::Open, SessionMode::Unauthenticated] {
                check(&request.arguments, mode, version);
            }
        }
        check_destination(&request.arguments);
    }
}

fn limits() -> CommandLimits {
    let max_ttl = Ttl::from_millis(MAX_TTL_MS).expect("in range");
    let drift = Drift::from_parts_per_million(10_000);
    CommandLimits::new(KEY_BYTES, max_ttl, drift, Duration::from_millis(MAX_WAIT_MS))
}

fn routed(words: &[Bytes], mode: SessionMode, version: Version) -> Route {
    route(Request { arguments: words.to_vec() }, mode, version, &limits())
}

fn check(words: &[Bytes], mode: SessionMode, version: Version) {
    let known = table::find(words);
    match routed(words, mode, version) {
        Route::Refuse(error) => {
            let is_unknown = known.is_err();
            check_refusal(&error, is_unknown);
            if mode == SessionMode::Unauthenticated && known.is_ok_and(|entry| !entry.needs_no_authentication()) {
                assert!(matches!(error, CommandError::NoAuthentication) || error.is_arity(), "{error}");
            }
        }
        Route::Lock(command) => {
            assert_eq!(mode, SessionMode::Open, "{command:?} before a password was given");
            check_lock(&command, words, version);
        }
        Route::Local(request) => {
            let entry = known.expect("it was routed");
            assert_eq!(entry.action, Action::Local(request.command));
            assert!(entry.takes(words.len()));
            assert_eq!(request.arguments, words[entry.name_words().min(words.len())..], "{words:?}");
        }
        Route::Close => {
            assert!(words.first().is_some_and(|word| matches!(&word.to_ascii_lowercase()[..], b"post" | b"host:")));
        }
    }
}

/// Checks that an error is one short line of printable text, and that it reports an unknown command or subcommand
/// exactly if `expect_unknown` is set.
fn check_refusal(error: &CommandError, expect_unknown: bool) {
    let text = error.to_string();
    assert!(text.len() <= LINE_BYTES && !text.contains(char::is_control), "{text:?}");
    let (code, words) = text.split_once(' ').expect("an error code and a message");
    assert!(matches!(code, "ERR" | "NOAUTH") && !words.is_empty(), "{text:?}");
    let is_unknown = matches!(error, CommandError::UnknownCommand { .. } | CommandError::UnknownSubcommand { .. });
    assert_eq!(is_unknown, expect_unknown, "{text:?}");
    for version in [Version::Resp2, Version::Resp3] {
        let mut line = BytesMut::new();
        Reply::from(error.clone()).encode(version, &mut line);
        assert_eq!(line, format!("-{text}\r\n").as_bytes());
    }
}

fn check_lock(command: &LockCommand, words: &[Bytes], version: Version) {
    let entry = table::find(words).expect("it was routed");
    assert_eq!(entry.name, command.name());
    assert!(entry.takes(words.len()), "{words:?}");

    // The command's keys are those that its entry in the command table specifies.
    let keys = match entry.keys {
        Keys::None => &words[..0],
        Keys::First(_) => &words[1..2],
        Keys::Counted(_) => {
            let count: usize = std::str::from_utf8(&words[1]).expect("digits").parse().expect("a number");
            &words[2..2 + count]
        }
    };
    let resources = command.resources();
    assert!(
        resources.iter().map(Resource::as_bytes).eq(keys.iter().map(|key| &key[..])),
        "{resources:?}, not {keys:?}"
    );
    assert!(keys.len() <= KEYS_PER_COMMAND);
    for (index, key) in keys.iter().enumerate() {
        assert!(
            key.len() <= KEY_BYTES && !key.starts_with(RESERVED_PREFIX) && !keys[..index].contains(key),
            "{keys:?}"
        );
    }

    if let LockCommand::Rlock(Rlock { ttl, .. })
    | LockCommand::Rmlock(Rmlock { ttl, .. })
    | LockCommand::Rextend(Rextend { ttl, .. })
    | LockCommand::Rmextend(Rmextend { ttl, .. }) = command
    {
        assert!((limits().smallest_ttl_ms..=MAX_TTL_MS).contains(&ttl.as_millis()), "{command:?}");
        if let Some(options) = command.options() {
            check_options(options, *ttl, version);
        }
    }
    assert_eq!(command.takes(), matches!(command, LockCommand::Rlock(_) | LockCommand::Rmlock(_)));

    // Round trip: serializing and parsing again gives the same command, whatever the case of its name.
    let written = written(command);
    for again in [written.clone(), with_other_case(&written)] {
        assert_eq!(routed(&again, SessionMode::Open, version), Route::Lock(command.clone()), "{again:?}");
    }
}

fn check_options(options: &Options, ttl: Ttl, version: Version) {
    assert!(options.owner.as_ref().is_none_or(|owner| (1..=OWNER_BYTES).contains(&owner.as_bytes().len())));
    assert!(options.wait <= Duration::from_millis(MAX_WAIT_MS));
    assert_eq!(options.waits(), !options.wait.is_zero());
    assert!(options.session.is_none() || ttl.as_millis() >= SESSION_TTL_MS);
    assert!(options.session.is_none_or(|binding| !binding.notify) || version == Version::Resp3, "a push in RESP2");
}

/// Serializes a command to its arguments.
fn written(command: &LockCommand) -> Vec<Bytes> {
    let mut words = vec![Bytes::from(command.name())];
    let number = |number: u64| Bytes::from(number.to_string());
    if matches!(command, LockCommand::Rmlock(_) | LockCommand::Rmunlock(_) | LockCommand::Rmextend(_)) {
        words.push(number(command.resources().len() as u64));
    }
    words.extend(command.resources().iter().map(|resource| Bytes::copy_from_slice(resource.as_bytes())));
    if let LockCommand::Runlock(Runlock { token, .. })
    | LockCommand::Rextend(Rextend { token, .. })
    | LockCommand::Rmunlock(Rmunlock { token, .. })
    | LockCommand::Rmextend(Rmextend { token, .. }) = command
    {
        words.push(Bytes::copy_from_slice(token.as_bytes()));
    }
    match command {
        LockCommand::Rlock(Rlock { ttl, .. })
        | LockCommand::Rmlock(Rmlock { ttl, .. })
        | LockCommand::Rextend(Rextend { ttl, .. })
        | LockCommand::Rmextend(Rmextend { ttl, .. }) => words.push(number(ttl.as_millis())),
        LockCommand::Rlocks(Rlocks { pattern, count, owner, has_details }) => {
            words.extend(["COUNT".into(), number(*count as u64), "MATCH".into(), pattern.clone()]);
            words.extend(owner.iter().flat_map(|owner| ["OWNER".into(), owner.clone()]));
            words.extend(has_details.then(|| "DETAILS".into()));
        }
        LockCommand::Rbreak(Rbreak { holder, .. }) => words.push(holder.clone().into()),
        LockCommand::Adoption => words.push("ADOPTION".into()),
        LockCommand::CheckPrimaries => words.push("CHECK".into()),
        LockCommand::ApplyPrimaries(_) => words.push("APPLY".into()),
        LockCommand::Runlock(_)
        | LockCommand::Rmunlock(_)
        | LockCommand::Rinspect(_)
        | LockCommand::Rprimaries
        | LockCommand::Adopted(_) => {}
    }
    // Deliberately not in the documented order.
    if let Some(binding) = command.binding() {
        words.push("SESSION".into());
        words.extend(binding.notify.then(|| "NOTIFY".into()));
    }
    if let LockCommand::Rextend(Rextend { within: Some(time), .. })
    | LockCommand::Rmextend(Rmextend { within: Some(time), .. }) = command
    {
        words.extend(["WITHIN".into(), time.as_millis().to_string().into()]);
    }
    if let LockCommand::Rextend(Rextend { wait: Some(time), .. })
    | LockCommand::Rmextend(Rmextend { wait: Some(time), .. }) = command
    {
        words.extend(["WAIT".into(), time.as_millis().to_string().into()]);
    }
    let Some(options) = command.options() else { return words };
    words.extend(options.kind.is_fenced().then(|| "FENCE".into()));
    if options.waits() {
        words.extend(["WAIT".into(), number(u64::try_from(options.wait.as_millis()).expect("in range"))]);
    }
    if let Some(owner) = &options.owner {
        words.extend(["OWNER".into(), Bytes::copy_from_slice(owner.as_bytes())]);
        words.extend(options.takes_over.then(|| "TAKEOVER".into()));
    }
    words
}

fn with_other_case(words: &[Bytes]) -> Vec<Bytes> {
    let mut words = words.to_vec();
    words[0] = words[0].to_ascii_uppercase().into();
    words
}

/// Checks that, with an upstream, the first words of a request suffice to decide whether it is relayed.
fn check_destination(words: &[Bytes]) {
    let mut written = BytesMut::new();
    encode_request(&words.iter().map(|word| &word[..]).collect::<Vec<_>>(), &mut written);
    let Peeked::Request(head) = RequestDelimiter::peek(&written, needs_another_word) else {
        panic!("no request begins with {words:?}");
    };
    let is_lock = table::find(words).is_ok_and(|entry| matches!(entry.action, Action::Lock(_)));
    for password in [ProxyPassword::NotRequired, ProxyPassword::Required] {
        let destination = destination(&head, password);
        assert_eq!(destination == Destination::Own { lock: true }, is_lock, "{destination:?}: {words:?}");
    }
}
