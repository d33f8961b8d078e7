//! What the packages' interfaces have in common: the news of a loss, one try, observers, and the forms of an address.

use std::net::TcpListener;

use support::{Fault, Proxy, ProxyOptions, Relay, TIMEOUT, free_port};
use tokio::time::sleep;

use super::{ARRIVAL_GAP, LONG, SHORT, Scene, take_and_give, until};
use crate::driver::Driver;

impl Scene<'_> {
    /// A holder that is cut off learns of its loss while another's callback blocks, and while releases get no reply.
    pub(super) async fn loss_news(&self) -> Result<(), String> {
        let proxy = self.patient_proxy(self.primaries.addresses()).await;
        let link = Relay::start(proxy.address());
        let mut driver = self.driver_at(&link);
        let watchers = ["news:1", "news:2"];
        driver.take("kept", "news:kept", LONG, "exclusive", LONG).await;
        driver.expect("kept", &["held"]).await?;
        for job in watchers {
            driver.take(job, job, SHORT, "watch", LONG).await;
            driver.expect(job, &["held"]).await?;
            // The lower bound tells milliseconds from seconds.
            let validity = driver.validity(job).await?;
            if !(SHORT / 100..=SHORT).contains(&validity) {
                return Err(format!("a ttl of {SHORT:?} leaves a validity of {validity:?}"));
            }
        }

        link.set_both(Fault::Hold);
        for job in watchers {
            driver.expect(job, &["lost"]).await?;
            let validity = driver.validity(job).await?;
            if !validity.is_zero() {
                return Err(format!("a lost lock has a validity of {validity:?}"));
            }
        }

        // This release waits for its reply. If those of the lost locks did too, they would end after it.
        driver.say("give kept").await;
        sleep(ARRIVAL_GAP).await;
        for job in watchers {
            driver.say(&format!("give {job}")).await;
        }
        for job in watchers {
            driver.expect(job, &["failed"]).await?;
        }
        if driver.has_report("kept") {
            return Err("closing a lost term has waited for its release".to_owned());
        }
        driver.expect("kept", &["released"]).await
    }

    /// A call that does not wait has no deadline, so it gets past a silent site with two proxies.
    pub(super) async fn patient_try(&self) -> Result<(), String> {
        let proxy = self.patient_proxy(self.primaries.addresses()).await;
        let silent = [proxy.address(), proxy.address()].map(Relay::start);
        for link in &silent {
            link.set_both(Fault::BlackHole);
        }
        let urls = [silent[0].address(), silent[1].address(), proxy.address()].map(|it| format!("redis://{it}"));
        let mut driver = Driver::start(self.stage, self.command, &[("PROXIES", &urls.join(","))]);
        take_and_give(&mut driver, "try", "once").await
    }

    /// An observer reports each change once, and outlasts an outage.
    pub(super) async fn observation(&self) -> Result<(), String> {
        let proxy = self.patient_proxy(self.primaries.addresses()).await;
        let link = Relay::start(proxy.address());
        let mut driver = self.driver_at(&link);
        driver.say("observe observer observed").await;
        driver.expect("observer", &["none"]).await?;

        for leader in ["alice", "bob"] {
            let owner = format!("{leader}#1");
            let grant =
                proxy.command(&["RLOCK", "observed", "600000", "OWNER", &owner, "TAKEOVER", "WAIT", "10000"]).await;
            driver.expect("observer", &[leader]).await?;

            // The observer's call fails on every connection until it has opened several.
            let before = link.accepted();
            link.redirect(format!("127.0.0.1:{}", free_port()));
            link.cut();
            until(TIMEOUT, "it retries", async || link.accepted() >= before + 3).await?;
            link.redirect(proxy.address());

            proxy.command(&["RUNLOCK", "observed", &grant.items()[0].text()]).await;
            driver.expect("observer", &["none"]).await?;
        }
        Ok(())
    }

    /// Each form of `REDLOCK_PROXY_URL` in docs/run.md leads to the proxy.
    pub(super) async fn address_forms(&self) -> Result<(), String> {
        let files = |name: &str| {
            let identity = self.authority.issue(name, &[name]);
            format!("cert_file={}&key_file={}", identity.cert_file, identity.key_file)
        };
        let trusted = self.authority.ca_file();
        let socket = self.authority.folder().join("proxy.sock").display().to_string();
        let [secure, mutual] = [free_port(), free_port()].map(|port| format!("rediss://127.0.0.1:{port}/"));
        let mut listeners = vec![
            format!("unix:{socket}"),
            format!("{secure}?{}", files("127.0.0.1")),
            format!("{mutual}?{}&client_ca_file={trusted}", files("proxy.invalid")),
        ];
        // Some containers have no IPv6.
        let ipv6 = TcpListener::bind("[::1]:0").is_ok().then(|| format!("[::1]:{}", free_port()));
        listeners.extend(ipv6.clone());

        let options = ProxyOptions::new(self.primaries.addresses());
        let options = options.set("node_timeout_ms", 900).await_ready();
        let open = listeners.iter().fold(options.clone(), |all, it| all.argument("--listen").argument(it));
        let guarded = options.password("p@ss").set("users", "[{name: billing, password: 'b:ll', lock: ['*']}]");
        let program = self.stage.built.join("redlock-proxy");
        let (open, guarded) = (Proxy::start(&program, open).await, Proxy::start(&program, guarded).await);

        let forms = [
            format!("127.0.0.1:{}, {}", free_port(), open.address()),
            format!("localhost:{}", open.port()),
            format!("unix:{socket}"),
            format!("unix://{socket}"),
            format!("redis://:p%40ss@{}", guarded.address()),
            format!("redis://billing:b%3All@{}/0", guarded.address()),
            format!("{secure}?ca_file={trusted}"),
            format!("{mutual}?ca_file={trusted}&server_name=proxy.invalid&{}", files("client.invalid")),
        ];
        for (number, form) in forms.into_iter().chain(ipv6).enumerate() {
            let mut driver = Driver::start(self.stage, self.command, &[("PROXIES", &form)]);
            let taken = take_and_give(&mut driver, &format!("form:{number}"), "once").await;
            taken.map_err(|what| format!("with {form}: {what}"))?;
        }

        let url = format!("redis://{}/1", open.address());
        let said = Driver::start(self.stage, self.command, &[("PROXIES", &url)]).try_to_take("database").await;
        if said.contains("remove the database") { Ok(()) } else { Err(format!("with {url}: {said}")) }
    }
}
