//! The *known login*: the user and the password in `upstream`, once that server has accepted them and lets them write any
//! key. The proxy accepts it for lock commands while the upstream is unavailable, so that holders keep their locks.

use parking_lot::Mutex;
use redlock_net::Conversation;
use redlock_resp::Answer;

use super::dial::{ALL_RIGHTS, ANY_KEY_PROBE, query_internal};
use super::{Credentials, OpenError};
use crate::config::{DEFAULT_USER, Endpoint, constant_time_eq};

/// What the health checks have learnt about the login in `upstream`.
#[derive(Debug, Default)]
pub(crate) struct KnownLogin(Mutex<Option<Checked>>);

#[derive(Debug)]
struct Checked {
    /// A copy, since a password file may change before the server does.
    login: Credentials,
    may_lock: bool,
}

impl KnownLogin {
    pub(crate) fn exists(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|checked| checked.may_lock)
    }

    pub(crate) fn matches(&self, offered: &Credentials) -> bool {
        let Some((user, password)) = offered.login() else { return false };
        let checked = self.0.lock();
        let known = checked.as_ref().filter(|checked| checked.may_lock).and_then(|checked| checked.login.login());
        known.is_some_and(|known| known.0 == user && constant_time_eq(password, known.1))
    }

    /// Probes the rights of a `conversation` that has logged in to `server`, unless those of its login are known.
    pub(super) async fn note_accepted(
        &self,
        server: &Endpoint,
        conversation: &mut Conversation,
    ) -> Result<(), OpenError> {
        let Some(password) = &server.password else { return Ok(()) };
        let user = server.user.as_deref().unwrap_or(DEFAULT_USER);
        let login = Credentials(vec![user.to_owned().into(), password.expose().to_string().into()]);
        if self.0.lock().as_ref().is_some_and(|checked| checked.login == login) {
            return Ok(());
        }

        let failed = |error| OpenError::system(&server.address, &error);
        let acl = query_internal(conversation, &[b"ACL", b"GETUSER", user.as_bytes()]).await.map_err(failed)?;
        if shows_all_rights(&acl) {
            *self.0.lock() = Some(Checked { login, may_lock: true });
            return Ok(());
        }

        let may_lock = match query_internal(conversation, &ANY_KEY_PROBE).await.map_err(failed)? {
            Answer::Error(error) if error.starts_with(b"NOPERM") => false,
            // A replica, for example, tells nothing.
            Answer::Error(_) => return Ok(()),
            _ => true,
        };
        *self.0.lock() = Some(Checked { login, may_lock });
        Ok(())
    }

    pub(super) fn note_failure(&self, error: &OpenError) {
        if error.refuses_password() {
            self.forget();
        }
    }

    /// The next health check probes the login again.
    pub(crate) fn forget(&self) {
        *self.0.lock() = None;
    }
}

fn shows_all_rights(acl: &Answer) -> bool {
    let Answer::Array(fields) = acl else { return false };
    let has =
        |rule: &&[u8]| fields.iter().any(|it| matches!(it, Answer::Bulk(text) | Answer::Status(text) if text == rule));
    ALL_RIGHTS.iter().all(has)
}
