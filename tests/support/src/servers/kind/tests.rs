use super::*;

#[test]
fn a_dragonfly_does_not_call_home() {
    let arguments = Kind::Dragonfly.arguments(7001, Path::new("/folder"), &ServerOptions::default());
    assert!(arguments.contains(&"--version_check=false".into()), "{arguments:?}");
}
