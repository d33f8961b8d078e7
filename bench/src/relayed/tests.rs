use super::*;
use std::time::Duration;

use support::{Kind, Server, ServerOptions};

use crate::load::{Load, Measured, Pace, run};

fn driven(server: &Server) -> Measured {
    let mut lines = Lines::connect([server.address(), server.address()]);
    let load = Load { pace: Pace::Closed, warm_up: Duration::ZERO, span: Duration::from_millis(50) };
    run(&mut Relayed::new(6), &mut lines, &load)
}

#[tokio::test]
async fn every_reply_is_validated() {
    let server = Server::start(Kind::any(), ServerOptions::default()).await;
    let nothing_there = driven(&server);
    assert_eq!(nothing_there.operations, 0);
    assert_eq!(nothing_there.first_failure.as_deref(), Some("it is answered null"));
    Relayed::store(&server, 6).await;
    let get = driven(&server);
    assert_eq!(get.failures, 0);
    assert_eq!(server.calls("get").await, get.operations + nothing_there.failures);
}
