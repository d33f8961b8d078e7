//! `RLOCKS ADOPTION`: what `redlock-proxy adopt list` shows.
//!
//! The reply is a map:
//!
//! * `relayed` has a map for each of up to 512 suggested patterns: `pattern`, `example`, the `count` of commands, the
//!   longest `ttl`, `databases`, `library`, `adoptable` (`yes`, `no` or `unknown`), `reason`, and `unseen` (1 if a
//!   script's text is missing). Above about ten commands a second, the proxy only samples them. Names over 128 bytes
//!   are missed.
//! * `incomplete` is 1 if patterns did not fit.
//! * `max_ttl` is `max_long_ttl_ms`.
//! * `adopted` has a map for each pattern in `adopt`: the `pattern`, whether it has `shadows`, the `count` of its locks that live on the
//!   upstream, the first of those `locks` as maps of `database` and `key`, and how many milliseconds ago a proxy last `met` one there.
//!   The count is null if the client's user could not scan the upstream. `met` is null if none has in the last week, and -1 without a
//!   quorum.

use bytes::Bytes;
use futures_util::future::join_all;
use redlock_adopt::{Surveyed, Verdict};
use redlock_core::adoption::Setting;
use redlock_resp::Reply;

use super::Adoption;
use super::patterns::Pattern;
use crate::config::User;
use crate::limits::MET_TIME;
use crate::relay::client::UpstreamLink;

impl Adoption {
    /// Lists the relayed locks that `user` may inspect, and the adopted ones that live on the upstream.
    pub(super) async fn report(&self, user: Option<&User>, link: &UpstreamLink) -> Reply {
        let may_inspect = |key: &[u8]| user.is_none_or(|user| user.rights.inspect.matches(key));
        let (mut relayed, is_incomplete) = self.survey.patterns(&self.scripts);
        relayed.retain(|_, found| may_inspect(&found.example));

        self.patterns.store_met().await;
        let known = self.patterns.known();
        let adopted = known.patterns.iter().filter(|pattern| pattern.setting() == Setting::Adopted);
        let adopted = adopted.map(|pattern| self.report_pattern(pattern, link, &may_inspect));

        map([
            ("relayed", Reply::Array(relayed.iter().map(|(pattern, found)| entry(pattern, found)).collect())),
            ("incomplete", Reply::Integer(is_incomplete.into())),
            ("max_ttl", number(self.max_ttl.long().as_millis())),
            ("adopted", Reply::Array(join_all(adopted).await)),
        ])
    }

    async fn report_pattern(
        &self,
        pattern: &Pattern,
        link: &UpstreamLink,
        may_inspect: impl Fn(&[u8]) -> bool,
    ) -> Reply {
        let found = self.upstream.locks_of(&pattern.text, self.patterns.own(), &link.options).await;
        let names = found.iter().flat_map(|found| &found.names).filter(|(_, key)| may_inspect(key));
        let locks =
            names.map(|(database, key)| map([("database", Reply::Integer((*database).into())), ("key", bulk(key))]));
        let locks = Reply::Array(locks.collect());

        let met = match self.locks.read_flag(&pattern.met_flag()).await {
            Ok(Some(flag)) => number(MET_TIME.saturating_sub(flag.left).as_millis().try_into().unwrap_or(u64::MAX)),
            Ok(None) => Reply::Null,
            Err(_) => Reply::Integer(-1),
        };

        map([
            ("pattern", bulk(&pattern.text)),
            ("shadows", Reply::Integer(self.has_shadowed_patterns.into())),
            ("count", found.map_or(Reply::Null, |found| number(found.count))),
            ("locks", locks),
            ("met", met),
        ])
    }
}

fn entry(pattern: &[u8], found: &Surveyed) -> Reply {
    let (verdict, reason) = match &found.verdict {
        Verdict::Refused(reason) => ("no", &**reason),
        _ if pattern.iter().all(|byte| b"*:".contains(byte)) => ("no", "give the locks a prefix that no data has"),
        Verdict::Unseen => {
            found.doubt().map_or(("yes", "an unseen script is not checked yet"), |doubt| ("unknown", doubt))
        }
        Verdict::Accepted => found.doubt().map_or(("yes", ""), |doubt| ("unknown", doubt)),
    };

    map([
        ("pattern", bulk(pattern)),
        ("example", bulk(&found.example)),
        ("count", number(found.calls)),
        ("ttl", found.longest_ttl_ms.map_or(Reply::Null, number)),
        (
            "databases",
            Reply::Array(found.databases.iter().map(|database| Reply::Integer((*database).into())).collect()),
        ),
        ("library", found.library.map_or(Reply::Null, bulk)),
        ("adoptable", bulk(verdict)),
        ("reason", bulk(reason)),
        ("unseen", Reply::Integer((found.verdict == Verdict::Unseen).into())),
    ])
}

fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (bulk(name), value)).collect())
}

fn bulk(text: impl AsRef<[u8]>) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(text.as_ref()))
}

fn number(number: u64) -> Reply {
    Reply::Integer(number.try_into().unwrap_or(i64::MAX))
}
