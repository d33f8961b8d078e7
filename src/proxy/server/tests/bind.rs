use super::*;

#[tokio::test(start_paused = true)]
async fn bind_error_names_the_address_and_the_reason() {
    let folder = tempfile::tempdir().expect("a folder");
    let address = Address::Unix(folder.path().join("proxy.sock"));
    let _taken = Listener::bind(&address).await.expect("a fresh name");
    let bound = bind(&address.clone().into(), BindOptions::default(), BIND_TIMEOUT).await;
    let error = BoundListener::new(bound, &Listen::from(address.clone())).expect_err("it is taken");
    let code = rustix::io::Errno::ADDRINUSE.raw_os_error();
    assert_eq!(error.to_string(), format!("cannot listen on {address}: Address already in use (os error {code})"));
}

#[tokio::test]
async fn bind_retries_until_the_address_is_free() {
    let folder = tempfile::tempdir().expect("a folder");
    let address = Address::Unix(folder.path().join("proxy.sock"));
    let previous = Listener::bind(&address).await.expect("a fresh name");
    let leaving = async {
        sleep(BIND_RETRY).await;
        drop(previous);
    };
    let listen = address.into();
    let (bound, ()) = tokio::join!(bind(&listen, BindOptions::default(), Duration::from_secs(60)), leaving);
    bound.expect("it has become free");
}
