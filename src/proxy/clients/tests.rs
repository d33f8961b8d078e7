use super::*;

fn register(clients: &Arc<Clients>, address: &str) -> Registration {
    clients.register(address.to_owned(), "127.0.0.1:6379".to_owned(), Moment::from_micros(1_000_000))
}

#[test]
fn client_is_listed_until_its_registration_is_dropped() {
    let clients = Clients::new();
    let first = register(&clients, "10.0.0.1:1");
    let second = register(&clients, "10.0.0.1:2");
    let ids = |clients: &Clients| clients.list().iter().map(|client| client.id()).collect::<Vec<_>>();
    assert_eq!(ids(&clients), [1, 2]);
    drop(second);
    assert_eq!((ids(&clients), clients.count()), (vec![1], 1));
    let third = register(&clients, "10.0.0.1:3");
    assert_eq!(third.id(), 3);
    assert_eq!(clients.find(3).map(|client| client.address().to_owned()), Some("10.0.0.1:3".to_owned()));
    drop((first, third));
    assert!(clients.find(3).is_none() && clients.list().is_empty());
}

#[test]
fn a_panicking_task_unregisters_its_client() {
    let clients = Clients::new();
    let registration = register(&clients, "10.0.0.1:1");
    let task = std::thread::spawn(move || {
        let _registration = registration;
        std::panic::resume_unwind(Box::new("a bug of one connection"));
    });
    assert!(task.join().is_err());
    assert_eq!(clients.count(), 0);
}

#[test]
fn client_list_line_has_the_fields_of_redis() {
    let clients = Clients::new();
    let client = register(&clients, "10.0.0.1:1");
    client.update(|details| details.name = Bytes::from_static(b"worker"));
    client.touch(Moment::from_micros(4_999_999));
    assert_eq!(
        client.describe(Moment::from_micros(7_500_000)),
        "id=1 addr=10.0.0.1:1 laddr=127.0.0.1:6379 name=worker age=6 idle=2 flags=N db=0 sub=0 psub=0 ssub=0 \
         multi=-1 user=default resp=2 lib-name= lib-ver="
    );
}
