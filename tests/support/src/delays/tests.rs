use super::*;

#[tokio::test]
async fn bytes_and_eof_arrive_in_order_after_the_round_trip() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let round_trip = Duration::from_millis(40);
    let delays = Delays::start();
    let port = delays.route(listener.local_addr().unwrap().port(), round_trip);
    tokio::spawn(async move {
        let (mut source, mut sink) = listener.accept().await.unwrap().0.into_split();
        tokio::io::copy(&mut source, &mut sink).await.unwrap();
    });
    let sent: Vec<u8> = (0..50_000_u32).flat_map(u32::to_be_bytes).collect();
    let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    let started = Instant::now();
    client.write_all(&sent).await.unwrap();
    client.shutdown().await.unwrap();
    let mut received = vec![client.read_u8().await.unwrap()];
    assert!(started.elapsed() >= round_trip);
    tokio::time::timeout(crate::TIMEOUT, client.read_to_end(&mut received)).await.unwrap().unwrap();
    assert!(received == sent);
}
