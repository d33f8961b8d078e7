use super::super::tests_support::{adopted, node, read};
use super::*;

fn reading(letters: &str, deciding: NodeSet) -> Reading {
    let (inspect, quorum) = read(letters);
    Reading::of(&inspect, quorum, deciding)
}

#[test]
fn what_a_read_shows() {
    for (expected, reads) in [
        ("free", &["fff", "ff.", "aff", "abf", "xff", "aafff"][..]),
        ("released", &["xx.", "xxa"]),
        ("held", &["aa.", "aab", "apf", "cr.", "xa.", "aaa.."]),
        ("held otherwise", &["tt.", "ssf"]),
        ("on a minority", &["af.", "rf.", "xf.", "aff..", "aaff."]),
        ("two on a minority", &["ab.", "abf.."]),
        ("undecided", &["...", "f..", "a..", "tf.", "lf.", "a?.", "?f.", "af..."]),
    ] {
        for letters in reads {
            let shown = match reading(letters, NodeSet::ALL) {
                Reading::Free => "free",
                Reading::Released(_) => "released",
                Reading::Held(_) => "held",
                Reading::HeldOtherwise(..) => "held otherwise",
                Reading::OnMinority(grants) if grants.len() == 1 => "on a minority",
                Reading::OnMinority(_) => "two on a minority",
                Reading::Undecided => "undecided",
            };
            assert_eq!(shown, expected, "{letters}");
        }
    }
}

#[test]
fn only_the_deciding_members_show_a_free_key() {
    let deciding = [0, 1].map(node).into_iter().collect();
    assert_eq!(reading("ff.", deciding), Reading::Free);
    assert_eq!(reading("f.f", deciding), Reading::Undecided);
}

#[test]
fn which_reads_are_after_a_grant() {
    for (letters, expected) in
        [("ff.", true), ("bb.", true), ("xx.", true), ("rr.", false), ("ll.", false), ("bf.", false)]
    {
        assert_eq!(reading(letters, NodeSet::ALL).is_after(&adopted('a')), expected, "{letters}");
    }
}
