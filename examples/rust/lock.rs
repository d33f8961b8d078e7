//! A guard that releases its lock when it is dropped. It does not renew by itself: extend it between steps, each shorter
//! than the ttl. Copy this file into your project; it needs only redis-rs, and proxies of 0.5 or later.

use std::time::{Duration, Instant};

use redis::{Connection, RedisResult};

const TTL: Duration = Duration::from_secs(6);

/// A lock held through redlock-proxy.
pub(crate) struct Lock<'a> {
    connection: &'a mut Connection,
    key: &'a str,
    token: String,
    end: Instant,
}

impl<'a> Lock<'a> {
    /// Makes one attempt. Returns `None` if another client holds the lock.
    pub(crate) fn take(connection: &'a mut Connection, key: &'a str) -> RedisResult<Option<Self>> {
        // Count the validity from before the request, since the reply's time in transit is unknown.
        let asked = Instant::now();
        let grant: Option<(String, u64)> = redis::cmd("RLOCK").arg(key).arg(TTL.as_millis()).query(connection)?;
        Ok(grant.map(|(token, validity)| Self { connection, key, token, end: asked + Duration::from_millis(validity) }))
    }

    /// Returns whether the lock is certainly held for this long, and extends it if needed. Call before each step that
    /// must not run twice. After an error, the previous validity still applies.
    pub(crate) fn is_good_for(&mut self, time: Duration) -> RedisResult<bool> {
        let asked = Instant::now();
        if self.end < asked + time {
            // WITHIN must be the remaining validity, and a success counts only before that ends.
            let within = self.end.saturating_duration_since(asked).as_millis();
            let mut extend = redis::cmd("REXTEND");
            extend.arg(self.key).arg(&self.token).arg(TTL.as_millis()).arg("WITHIN").arg(within);
            let validity: Option<u64> = extend.query(self.connection)?;
            let is_late = within > 0 && Instant::now() >= self.end;
            self.end = asked + validity.filter(|_| !is_late).map_or(Duration::ZERO, Duration::from_millis);
        }
        Ok(Instant::now() + time <= self.end)
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        let release = redis::cmd("RUNLOCK").arg(self.key).arg(&self.token).query::<u8>(self.connection);
        if let Err(error) = release {
            eprintln!("{} ends with its ttl, as it could not be released: {error}", self.key);
        }
    }
}
