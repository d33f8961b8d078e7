//! The admin HTTP server (`admin.listen`): metrics, health checks and a status page.
//!
//! Every endpoint is read-only, so a forged cross-site request can do no harm. Anything that changes state is a Redis
//! command instead. Requests are parsed by `hyper`. The number and lifetime of connections are limited, because they
//! share the process's file descriptors with clients.
//!
//! Metrics and health checks are open to all. The status page names locks and clients, so `access` restricts it.
//!
//! The server runs until shutdown is complete. `/ready` fails from the moment the drain begins.

mod access;
mod history;
mod locks;
mod metrics;
mod state;

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    ACCEPT, ALLOW, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue, REFERRER_POLICY,
    WWW_AUTHENTICATE,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use redlock_core::lock::Moment;
use redlock_locks::primary::PrimaryState;
use redlock_net::{Listener, Peer, Socket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::access::Refusal;
use self::history::{History, Observation};
use self::metrics::Metrics;
use crate::limits::{ACCEPT_BACKOFF, ADMIN_CONNECTION_TIME, ADMIN_CONNECTIONS, ADMIN_HEADER_TIME, HISTORY_INTERVAL};
use crate::session::{Service, admits_anonymous_viewer, refusal_of_everyone};

const TEXT: &str = "text/plain; charset=utf-8";

/// The status page's assets, embedded in the binary: path, content type and body.
const PAGE: [(&str, &str, &str); 4] = [
    ("/", "text/html; charset=utf-8", include_str!("admin/page/page.html")),
    ("/page.css", "text/css; charset=utf-8", include_str!("admin/page/page.css")),
    ("/page.js", "text/javascript; charset=utf-8", include_str!("admin/page/page.js")),
    ("/icon.svg", "image/svg+xml", include_str!("admin/page/icon.svg")),
];

/// Content Security Policy of the page: no third-party resources, inline scripts or styles, form submissions, or
/// framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// State shared by all connections to the admin HTTP server, which serves metrics, health checks and the status page.
struct Admin {
    service: Arc<Service>,
    /// Set once the proxy accepts clients.
    started: Arc<OnceLock<()>>,
    metrics: Metrics,
    history: Mutex<History>,
}

/// Runs the admin HTTP server (metrics, health checks and the status page) forever. Dropping the future aborts all its
/// connections.
pub async fn serve(service: Arc<Service>, started: Arc<OnceLock<()>>, listener: Listener) {
    let metrics = Metrics::new(Arc::clone(&service));
    let history = Mutex::new(History::new(Observation::of(&service)));
    let admin = Arc::new(Admin { service, started, metrics, history });
    let mut sampler = JoinSet::new();
    sampler.spawn(Arc::clone(&admin).record_history());
    let permits = Arc::new(Semaphore::new(ADMIN_CONNECTIONS));
    let mut connections = JoinSet::new();
    loop {
        // At the limit, further connections wait in the kernel's accept queue.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((socket, peer)) => {
                let admin = Arc::clone(&admin);
                connections.spawn(async move {
                    timeout(ADMIN_CONNECTION_TIME, admin.serve_connection(socket, peer)).await.ok();
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection to admin.listen");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
        while connections.try_join_next().is_some() {}
    }
}

impl Admin {
    /// Observes the proxy at a fixed interval, forever, so that the page shows the last minutes as soon as it is opened.
    async fn record_history(self: Arc<Self>) {
        loop {
            sleep(HISTORY_INTERVAL).await;
            let observation = Observation::of(&self.service);
            self.history.lock().record(observation);
        }
    }

    /// Serves one request. With keep-alive, open status pages would occupy all slots, and health checks would fail.
    async fn serve_connection(self: Arc<Self>, socket: Socket, peer: Peer) {
        let answer = service_fn(|request| self.answer(request, &peer).map(Ok::<_, Infallible>));
        let mut http = http1::Builder::new();
        http.keep_alive(false).timer(TokioTimer::new()).header_read_timeout(ADMIN_HEADER_TIME);
        if let Err(error) = http.serve_connection(TokioIo::new(socket), answer).await {
            tracing::debug!(%error, "a connection to admin.listen has failed");
        }
    }
}

type HttpResponse = Response<Full<Bytes>>;

impl Admin {
    async fn answer(&self, request: Request<Incoming>, peer: &Peer) -> HttpResponse {
        if request.method() != Method::GET && request.method() != Method::HEAD {
            let mut answer = answer(
                StatusCode::METHOD_NOT_ALLOWED,
                TEXT,
                "only GET and HEAD are allowed; use commands to make changes\n",
            );
            answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return answer;
        }
        let now = self.service.clock.now();
        match request.uri().path() {
            "/metrics" => {
                let (content_type, text) = self.metrics.text(request.headers().get(ACCEPT));
                answer(StatusCode::OK, content_type, text)
            }
            "/live" => answer(StatusCode::OK, TEXT, "alive\n"),
            "/ready" => match self.why_not_ready(now) {
                None => answer(StatusCode::OK, TEXT, format!("ready\n{}", self.non_members(now))),
                Some(reason) if self.serves_holders(now, request.uri().query() == Some("for=holders")) => {
                    answer(StatusCode::OK, TEXT, format!("ready for holders only: {reason}\n{}", self.non_members(now)))
                }
                Some(reason) => {
                    answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{reason}\n{}", self.non_members(now)))
                }
            },
            _ => self.answer_page(&request, peer, now).await,
        }
    }

    /// Serves the status page's assets and its data.
    async fn answer_page(&self, request: &Request<Incoming>, peer: &Peer, now: Moment) -> HttpResponse {
        let path = request.uri().path();
        let asset = PAGE.iter().find(|(name, ..)| *name == path);
        if asset.is_none() && !["/state", "/locks"].contains(&path) {
            return answer(StatusCode::NOT_FOUND, TEXT, "not found; the paths are /, /metrics, /live and /ready\n");
        }

        let authorization = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let is_admitted = peer.is_local() && admits_anonymous_viewer(&self.service).await;
        let visible = match access::visible_locks(&self.service.current_users(), is_admitted, authorization) {
            Ok(visible) => visible,
            Err(refusal) => return self.refuse(refusal, asset.is_none()),
        };
        if let Some((_, content_type, text)) = asset {
            return page(content_type, text);
        }

        if path == "/locks" {
            let locks = Box::pin(locks::locks(&self.service, request.uri().query(), &visible)).await;
            return answer(StatusCode::OK, "application/json", locks.to_string());
        }

        let reason = self.why_not_ready(now);
        let state = state::state(&self.service, &self.history.lock(), reason.as_deref());
        answer(StatusCode::OK, "application/json", state.to_string())
    }

    /// `is_data` tells whether the request is one that an open page makes in the background.
    fn refuse(&self, refusal: Refusal, is_data: bool) -> HttpResponse {
        // A browser sends its first request without a password.
        if refusal != Refusal::NoCredentials {
            self.service.counters.errors_auth.increment();
        }
        let text = format!("{refusal}\n");
        // A challenge would hold the page's request until it times out, so the page could not say what is wrong.
        let has_stale_login = is_data && refusal != Refusal::NoCredentials;
        if refusal == Refusal::NoPasswords || has_stale_login {
            return answer(StatusCode::FORBIDDEN, TEXT, text);
        }

        // The challenge makes a browser ask for another user and password.
        let mut answer = answer(StatusCode::UNAUTHORIZED, TEXT, text);
        let challenge = HeaderValue::from_static("Basic realm=\"redlock-proxy\", charset=\"UTF-8\"");
        answer.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        answer
    }

    /// Returns one line, with the address and the last error, for each configured primary that is not a member. Locking
    /// may still work without that primary, so nothing else would prompt an operator to fix it.
    fn non_members(&self, now: Moment) -> String {
        let primaries = (self.service.server_view(now).primaries)().primaries;
        let outside = primaries.iter().filter(|primary| primary.state == PrimaryState::Outside);
        outside.filter_map(|primary| Some(format!("{}: {}\n", primary.address, primary.last_error.as_ref()?))).collect()
    }

    /// Returns the reason why this proxy cannot grant locks, or `None` if it is ready.
    fn why_not_ready(&self, now: Moment) -> Option<String> {
        if self.service.drain.has_begun() {
            return Some("the proxy is shutting down".to_owned());
        }
        if self.started.get().is_none() {
            return Some("the proxy is starting".to_owned());
        }
        if let Some(refusal) = refusal_of_everyone(&self.service) {
            return Some(format!("every client gets {refusal}"));
        }

        let view = self.service.server_view(now);
        let snapshot = (view.primaries)();
        (!snapshot.ready).then(|| snapshot.without_quorum()).or_else(|| view.waits_for_upstream(&snapshot))
    }

    /// Whether a load balancer must keep this proxy although it grants nothing.
    ///
    /// A set that lost all data before this proxy started looks new. That counts only on request, since programs wait for
    /// `/ready` before they take a new set's first lock.
    fn serves_holders(&self, now: Moment, even_if_new: bool) -> bool {
        let view = self.service.server_view(now);
        let snapshot = (view.primaries)();
        let may_have_holders = even_if_new && snapshot.wait.is_some() && !self.service.drain.has_begun();
        let admits_clients = self.started.get().is_some()
            && refusal_of_everyone(&self.service).is_none()
            && view.waits_for_upstream(&snapshot).is_none();
        (snapshot.keeps_locks || may_have_holders) && admits_clients
    }
}

fn page(content_type: &'static str, text: &'static str) -> HttpResponse {
    let mut answer = answer(StatusCode::OK, content_type, text);
    answer.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    answer.headers_mut().insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    answer
}

/// Builds a response that must not be cached or MIME-sniffed.
fn answer(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    answer
}
