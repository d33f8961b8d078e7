//! `RLOCK` and `RMLOCK`: acquire one lock, or several as a unit.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::table::{Action, Argument, ArgumentKind, Entry, Keys, LockVerb};
use super::{ArgumentCursor, CommandError, CommandLimits, integer};
use crate::lock::{Owner, Permits, Resource, Token, Ttl, Validity};
use crate::protocol::{Reply, encode_push};

/// `RLOCK key ttl [OWNER name] [WAIT milliseconds] [FENCE | SHARED | PERMITS count] [SESSION [NOTIFY]]`
///
/// Acquires the lock on `key` for `ttl` milliseconds.
///
/// - OWNER makes a retry safe: an owner that already holds the lock takes it over with a new token.
/// - WAIT blocks until the lock is granted or the timeout expires.
/// - FENCE returns a fencing token, a number that increases with each grant.
/// - SHARED lets all clients that pass SHARED hold the lock concurrently.
/// - PERMITS lets up to `count` clients hold the lock concurrently, like a semaphore.
/// - SESSION keeps the lock alive as long as the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rlock {
    /// The lock to acquire.
    pub resource: Resource,
    /// The requested TTL.
    pub ttl: Ttl,
    /// The options after the TTL.
    pub options: Options,
}

impl Rlock {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RLOCK.name, arguments);
        let resource = arguments.resource(limits)?;
        let ttl = arguments.ttl(limits)?;
        let options = Options::parse(&mut arguments, ttl, true, limits)?;
        Ok(Self { resource, ttl, options })
    }

    /// The reply on success: the lock's token, its validity (how many milliseconds the holder may rely on it), and the
    /// fencing token if one was requested.
    pub fn granted(token: &Token, validity: Validity, fence: Option<u64>) -> Reply {
        Reply::Grant { token: token.clone(), validity, fence }
    }

    /// Appends the RESP3 push that tells a NOTIFY client that it has lost a session lock: `rlock-lost`, the key and the
    /// token.
    pub fn encode_loss(resource: &Resource, token: &Token, out: &mut BytesMut) {
        let (name, token) = (resource.client_name(), resource.client_token(token));
        let parts = [b"rlock-lost", name.as_bytes(), token.as_bytes()];
        encode_push(&parts.map(|part| Reply::Bulk(Bytes::copy_from_slice(part))), out);
    }

    /// The reply when another client holds the lock.
    pub fn refused() -> Reply {
        Reply::NullArray
    }
}

/// `RMLOCK numkeys key [key …] ttl [OWNER name] [WAIT milliseconds] [SHARED] [SESSION [NOTIFY]]`
///
/// Acquires all of the locks with one token, or none of them. The replies are those of [`Rlock`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rmlock {
    /// The locks to acquire: at least one, without duplicates.
    pub resources: Arc<[Resource]>,
    /// The requested TTL.
    pub ttl: Ttl,
    /// The options after the TTL. FENCE and PERMITS are not allowed.
    pub options: Options,
}

impl Rmlock {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RMLOCK.name, arguments);
        let resources = arguments.resources(limits)?;
        let ttl = arguments.ttl(limits)?;
        let options = Options::parse(&mut arguments, ttl, false, limits)?;
        Ok(Self { resources, ttl, options })
    }
}

/// The options of RLOCK and RMLOCK.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// The owner's name, from OWNER.
    pub owner: Option<Owner>,
    /// How long to wait for the lock. Zero means not to wait.
    pub wait: Duration,
    /// Whether to acquire a shared lock, which other SHARED requests may hold concurrently.
    pub shared: bool,
    /// Whether to return a fencing token.
    pub fence: bool,
    /// Maximum number of concurrent holders, if the lock is used as a semaphore.
    pub permits: Option<Permits>,
    /// Set if the lock is to be bound to the connection.
    pub session: Option<Binding>,
}

/// The options of a session lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Binding {
    /// Whether to send a push if the lock is lost.
    pub notify: bool,
}

impl Options {
    /// Parses the remaining arguments. Takes the `ttl` that was parsed earlier, because SESSION requires a higher
    /// minimum.
    pub(super) fn parse(
        arguments: &mut ArgumentCursor<'_>,
        ttl: Ttl,
        is_single: bool,
        limits: &CommandLimits,
    ) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut waits = false;
        while let Some(word) = arguments.option() {
            if word.eq_ignore_ascii_case(b"OWNER") && options.owner.is_none() {
                options.owner = Some(Owner::new(arguments.value()?.clone())?);
            } else if word.eq_ignore_ascii_case(b"WAIT") && !waits {
                waits = true;
                options.wait = arguments.wait(limits)?;
            } else if word.eq_ignore_ascii_case(b"SHARED") && !options.shared {
                options.shared = true;
            } else if is_single && word.eq_ignore_ascii_case(b"FENCE") && !options.fence {
                options.fence = true;
            } else if is_single && word.eq_ignore_ascii_case(b"PERMITS") && options.permits.is_none() {
                let count = integer(arguments.value()?).ok_or(CommandError::Integer)?;
                options.permits = Some(Permits::new(count).ok_or(CommandError::Permits)?);
            } else if word.eq_ignore_ascii_case(b"SESSION") && options.session.is_none() {
                arguments.check_session_ttl(ttl, limits)?;
                options.session = Some(Binding { notify: arguments.next_is(b"NOTIFY") });
            } else {
                return Err(CommandError::Syntax);
            }
        }
        match options {
            Self { fence: true, permits: Some(_), .. } => Err(CommandError::FenceOfEquals("PERMITS")),
            Self { fence: true, shared: true, .. } => Err(CommandError::FenceOfEquals("SHARED")),
            Self { shared: true, permits: Some(_), .. } => Err(CommandError::SharedPermits),
            options => Ok(options),
        }
    }

    /// Whether the client wants to wait for the lock.
    pub fn waits(&self) -> bool {
        !self.wait.is_zero()
    }

    /// Whether the client requested a push on loss (NOTIFY).
    pub fn notifies(&self) -> bool {
        self.session.is_some_and(|binding| binding.notify)
    }
}

/// The command table entry for RLOCK.
pub(super) static RLOCK: Entry = Entry {
    name: "rlock",
    action: Action::Lock(LockVerb::Rlock),
    arity: -3,
    flags: &["write", "noscript", "no_multi", "blocking"],
    keys: Keys::First(&["RW", "access", "update"]),
    categories: &["@write", "@slow", "@blocking"],
    tips: &[],
    summary: "Takes a lock on a quorum of the primaries, for a time",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N) where N is the number of primaries, all of which are asked at once",
    arguments: &[
        Argument::key("key"),
        Argument::new("milliseconds", ArgumentKind::Integer),
        OWNER,
        WAIT,
        FENCE,
        SHARED,
        PERMITS,
        SESSION,
    ],
    subcommands: &[],
};

/// The command table entry for RMLOCK.
pub(super) static RMLOCK: Entry = Entry {
    name: "rmlock",
    action: Action::Lock(LockVerb::Rmlock),
    arity: -4,
    flags: &["write", "noscript", "no_multi", "blocking", "movablekeys"],
    keys: Keys::Counted(&["RW", "access", "update"]),
    categories: &["@write", "@slow", "@blocking"],
    tips: &[],
    summary: "Takes several locks with one token, all of them or none",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N*K) where N is the number of primaries, all of which are asked at once, and K the number of keys",
    arguments: &[
        Argument::new("numkeys", ArgumentKind::Integer),
        Argument::key("key").multiple(),
        Argument::new("milliseconds", ArgumentKind::Integer),
        OWNER,
        WAIT,
        SHARED,
        SESSION,
    ],
    subcommands: &[],
};

/// This and the following constants describe the options for COMMAND DOCS.
const OWNER: Argument = Argument::new("name", ArgumentKind::String).token("OWNER").optional();
const WAIT: Argument = Argument::new("milliseconds", ArgumentKind::Integer).token("WAIT").optional();
const FENCE: Argument = Argument::pure_token("fence", "FENCE").optional();
const SHARED: Argument = Argument::pure_token("shared", "SHARED").optional();
const PERMITS: Argument = Argument::new("count", ArgumentKind::Integer).token("PERMITS").optional();
const SESSION: Argument = Argument::block(
    "session",
    &[Argument::pure_token("bind", "SESSION"), Argument::pure_token("notify", "NOTIFY").optional()],
)
.optional();

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::command::Binding;
    use crate::command::tests_support::{limits, words};
    use crate::lock::{Drift, Moment, Owner, Permits};

    fn parse(line: &str) -> Result<Rlock, CommandError> {
        Rlock::parse(&words(line), &limits())
    }

    fn owner(name: &'static str) -> Owner {
        Owner::new(Bytes::from_static(name.as_bytes())).expect("a valid owner")
    }

    #[test]
    fn key_and_ttl_are_enough() {
        let command = parse("job 30000").expect("valid");
        assert_eq!(command.resource.as_bytes(), b"job");
        assert_eq!((command.ttl.as_millis(), command.options), (30_000, Options::default()));
    }

    #[test]
    fn owner_name_may_equal_an_option_keyword() {
        assert_eq!(parse("job 4 owner OWNER").map(|command| command.options.owner), Ok(Some(owner("OWNER"))));
        assert_eq!(parse("job 4 OwNeR WAIT").map(|command| command.options.owner), Ok(Some(owner("WAIT"))));
    }

    #[test]
    fn unknown_repeated_and_incomplete_options_are_syntax_errors() {
        for options in ["OWNER", "OWNER a OWNER b", "OWNER a OWNER", "OWNER a b", "NX", "", "OWNERS a"] {
            assert_eq!(parse(&format!("job 1000 {options}")), Err(CommandError::Syntax), "{options:?}");
        }
        let options = [
            "WAIT",
            "WAIT 1 WAIT 1",
            "FENCE FENCE",
            "SESSION SESSION",
            "NOTIFY",
            "FENCE NOTIFY",
            "SESSION FENCE NOTIFY",
            "SESSION NOTIFY NOTIFY",
            "SHARED SHARED",
        ];
        for options in options {
            assert_eq!(parse(&format!("job 1000 {options}")), Err(CommandError::Syntax), "{options}");
        }
    }

    #[test]
    fn options_are_accepted_in_any_order_and_case() {
        let all = Options {
            owner: Some(owner("wait")),
            wait: Duration::from_millis(5),
            shared: false,
            fence: true,
            permits: None,
            session: Some(Binding { notify: true }),
        };
        for options in [
            "OWNER wait WAIT 5 FENCE SESSION NOTIFY",
            "session Notify fence wait 5 owner wait",
            "Fence Session nOtIfY OWNER wait WAIT 5",
        ] {
            assert_eq!(
                parse(&format!("job 1000 {options}")).map(|command| command.options),
                Ok(all.clone()),
                "{options}"
            );
        }
        let quiet = parse("job 1000 SESSION WAIT 0").expect("valid").options;
        assert_eq!((quiet.session, quiet.waits()), (Some(Binding { notify: false }), false));
    }

    #[test]
    fn permits_are_a_number_in_range_and_exclude_a_fence() {
        let permits = |word: &str| parse(&format!("job 1000 permits {word}")).map(|command| command.options.permits);
        assert_eq!((permits("1"), permits("1024")), (Ok(Permits::new(1)), Ok(Permits::new(1_024))));
        assert_eq!(
            (permits("0"), permits("1025"), permits("-1")),
            (Err(CommandError::Permits), Err(CommandError::Permits), Err(CommandError::Permits))
        );
        assert_eq!((permits("five"), permits("")), (Err(CommandError::Integer), Err(CommandError::Integer)));
        assert_eq!(parse("job 1000 PERMITS"), Err(CommandError::Syntax));
        assert_eq!(parse("job 1000 PERMITS 2 PERMITS 2"), Err(CommandError::Syntax));
        for both in ["FENCE PERMITS 2", "PERMITS 2 FENCE"] {
            assert_eq!(parse(&format!("job 1000 {both}")), Err(CommandError::FenceOfEquals("PERMITS")));
        }
    }

    #[test]
    fn a_shared_lock_has_neither_a_fence_nor_permits() {
        let shared = parse("job 1000 owner me shared SESSION").expect("valid").options;
        assert!(shared.shared && shared.owner.is_some() && shared.session.is_some());
        assert_eq!(parse("job 1000 SHARED FENCE"), Err(CommandError::FenceOfEquals("SHARED")));
        assert_eq!(parse("job 1000 PERMITS 2 SHARED"), Err(CommandError::SharedPermits));
    }

    #[test]
    fn malformed_negative_or_excessive_wait_is_rejected() {
        for word in ["", "x", "1.0", "01", "99999999999999999999"] {
            assert_eq!(parse(&format!("job 1000 WAIT {word}")), Err(CommandError::Timeout), "{word:?}");
        }
        assert_eq!(parse("job 1000 WAIT -1"), Err(CommandError::TimeoutNegative));
        let range = CommandError::TimeoutRange(Duration::from_secs(3_600));
        assert_eq!(parse("job 1000 WAIT 3600001"), Err(range));
        assert!(parse("job 1000 WAIT 3600000").is_ok());
    }

    #[test]
    fn session_requires_a_ttl_long_enough_to_renew() {
        let range = CommandError::TtlRange { command: "rlock", smallest_ms: 100, largest_ms: 60_000 };
        assert_eq!(parse("job 99 SESSION"), Err(range));
        assert!(parse("job 100 SESSION").is_ok());
    }

    #[test]
    fn loss_push_contains_the_key_and_the_token() {
        let command = parse("job 4").expect("valid");
        let mut out = BytesMut::new();
        Rlock::encode_loss(&command.resource, &Token::sign(None, [0; 20]), &mut out);
        let token = "0".repeat(40);
        let expected = format!(">3\r\n$10\r\nrlock-lost\r\n$3\r\njob\r\n$40\r\n{token}\r\n");
        assert_eq!(out, expected.as_bytes());
    }

    #[test]
    fn the_first_mistake_from_the_left_is_told() {
        assert_eq!(parse("redlock-proxy:x nope NX"), Err(CommandError::KeyReserved));
        assert_eq!(parse(&format!("{} nope NX", "k".repeat(4_097))), Err(CommandError::KeyTooLong(4_096)));
        assert_eq!(parse("job nope NX"), Err(CommandError::Integer));
        let range = CommandError::TtlRange { command: "rlock", smallest_ms: 4, largest_ms: 60_000 };
        assert_eq!(parse("job 3 NX"), Err(range));
        assert_eq!(parse("job 4 OWNER  NX"), Err(CommandError::Owner));
        assert_eq!(parse("job 4 NX OWNER "), Err(CommandError::Syntax));
        assert_eq!(parse(&format!("job 4 OWNER {}", "o".repeat(201))), Err(CommandError::Owner));
        assert_eq!(parse("job"), Err(CommandError::Arity("rlock")));
    }

    #[test]
    fn grant_has_token_and_validity_and_refusal_is_null() {
        let token = Token::sign(None, [0xab; 20]);
        let ttl = Ttl::from_millis(30_000).expect("in range");
        let now = Moment::from_micros(5);
        let validity = Validity::at(now, now, ttl, Drift::from_parts_per_million(10_000)).expect("time is left");
        for (fence, count, end) in [(None, 2, ""), (Some(1_700_000_000_000_000), 3, ":1700000000000000\r\n")] {
            let mut out = BytesMut::new();
            Rlock::granted(&token, validity, fence).encode(crate::protocol::Version::Resp2, &mut out);
            assert_eq!(out, format!("*{count}\r\n$40\r\n{}\r\n:29698\r\n{end}", "ab".repeat(20)));
        }
        assert_eq!(Rlock::refused(), Reply::NullArray);
    }

    proptest! {
        #[test]
        fn what_is_formatted_is_parsed_the_same(
            key in prop::collection::vec(any::<u8>(), 0..100),
            ttl in 4_u64..=60_000,
            name in prop::option::of(prop::collection::vec(any::<u8>(), 1..=200)),
            word in "[oO][wW][nN][eE][rR]",
        ) {
            let mut arguments = vec![Bytes::from(key.clone()), Bytes::from(ttl.to_string())];
            if let Some(name) = &name {
                arguments.extend([Bytes::from(word), Bytes::from(name.clone())]);
            }
            let command = Rlock::parse(&arguments, &limits()).expect("valid");
            prop_assert_eq!(command.resource.as_bytes(), key);
            prop_assert_eq!(command.ttl.as_millis(), ttl);
            prop_assert_eq!(command.options.owner.map(|owner| owner.as_bytes().to_vec()), name);
        }

        #[test]
        fn arbitrary_arguments_yield_only_known_errors(
            arguments in prop::collection::vec(prop_oneof![
                prop::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from),
                "(?i)owner|wait|fence|shared|permits|session|notify|[0-9]{1,20}|-?[0-9]".prop_map(Bytes::from),
            ], 0..8),
        ) {
            use CommandError as E;
            match Rlock::parse(&arguments, &limits()) {
                Ok(_) => prop_assert!(arguments.len() >= 2),
                Err(E::Arity("rlock")) => prop_assert!(arguments.len() < 2),
                Err(
                    E::Integer | E::TtlRange { .. } | E::Syntax | E::Owner | E::KeyReserved
                    | E::Timeout | E::TimeoutNegative | E::TimeoutRange(_) | E::Permits | E::FenceOfEquals(_) | E::SharedPermits,
                ) => {}
                Err(error) => prop_assert!(false, "{error}"),
            }
        }
    }
}
