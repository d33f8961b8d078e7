use super::*;

#[tokio::test]
async fn the_number_of_links_is_fixed_once() {
    let links = Links::new(0);
    assert_eq!(links.in_use(), 1);
    links.settle(2);
    links.settle(1);
    assert_eq!(links.in_use(), MULTITHREADED_SERVER_LINKS);
    assert!(links.uses(MULTITHREADED_SERVER_LINKS - 1).await && !links.uses(MULTITHREADED_SERVER_LINKS).await);

    let configured = Links::new(2);
    configured.settle(8);
    assert_eq!(configured.in_use(), 2);
    assert!(configured.uses(1).await && !configured.uses(2).await);
}
