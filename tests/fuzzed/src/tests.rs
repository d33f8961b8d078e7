//! Runs each target on its committed corpus, on mutations of it, and on inputs that are too large to commit.

use std::fs;
use std::path::Path;

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;

/// Reads the corpus of the fuzz target named `target`: its input files in `fuzz/corpus`.
fn corpus(target: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(target);
    let entries = fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let inputs: Vec<_> = entries.map(|entry| fs::read(entry.expect("readable").path()).expect("readable")).collect();
    assert!(inputs.len() >= 10, "{} has only {} inputs", folder.display(), inputs.len());
    inputs
}

/// Generates concatenations of corpus inputs, with some bytes changed, deleted or inserted.
fn mutations_of(target: &str) -> impl Strategy<Value = Vec<u8>> + use<> {
    let inputs = corpus(target);
    let alphabet = inputs.concat();
    let byte = prop_oneof![3 => select(alphabet), 1 => any::<u8>()];
    let changes = prop::collection::vec((0..3, any::<Index>(), byte), 0..8);
    let short = inputs.into_iter().filter(|input| input.len() < 1_000).collect::<Vec<_>>();
    (prop::collection::vec(select(short), 1..3), changes).prop_map(|(inputs, changes)| {
        let mut bytes = inputs.concat();
        for (change, index, byte) in changes {
            match change {
                0 => bytes.insert(index.index(bytes.len() + 1), byte),
                1 if !bytes.is_empty() => drop(bytes.remove(index.index(bytes.len()))),
                _ if !bytes.is_empty() => {
                    let index = index.index(bytes.len());
                    bytes[index] = byte;
                }
                _ => {}
            }
        }
        bytes
    })
}

/// Defines two tests for each target: one on its corpus, and one on mutations of it.
macro_rules! holds {
    ($($target:ident),*) => {$(
        mod $target {
            use super::*;

            #[test]
            fn corpus_inputs_satisfy_the_properties() {
                for input in corpus(stringify!($target)) {
                    crate::$target(&input);
                }
            }

            proptest! {
                #[test]
                fn mutated_corpus_inputs_satisfy_the_properties(input in mutations_of(stringify!($target))) {
                    crate::$target(&input);
                }
            }
        }
    )*};
}

holds!(request, reply, command, lua, fence);

#[test]
fn large_inputs_satisfy_the_properties() {
    let long = |byte: u8, length: usize| vec![byte; length];
    let line = redlock_proxy::limits::LINE_BYTES;
    let oversized = [
        // Unterminated lines, at the length limit and above it.
        long(b'x', line),
        long(b'x', line + 1),
        [long(b'"', line), b"\r\n".to_vec()].concat(),
        [b"*".to_vec(), long(b'1', line + 1)].concat(),
        [b"*1\r\n$".to_vec(), long(b'9', line + 1)].concat(),
        long(0, line + 2),
        // Requests that exceed each limit.
        b"*1025\r\n".iter().copied().chain(b"$1\r\na\r\n".repeat(1_025)).collect(),
        b"a ".repeat(1_025).into_iter().chain(*b"\r\n").collect(),
        [&b"*2\r\n$4\r\nECHO\r\n$1048577\r\n"[..], &long(b'z', 100_000)].concat(),
        b"\r\n".repeat(20_000),
        b"*0\r\n".repeat(20_000),
        b"*1\r\n".repeat(20_000),
        b"*1\r\n$4\r\nPING\r\n".repeat(2_000),
    ];
    for input in oversized {
        request(&input);
        command(&input);
    }
    let replies = [
        b"*1\r\n".repeat(20_000),
        b"%1\r\n+a\r\n".repeat(20_000),
        b"|1\r\n+a\r\n+b\r\n".repeat(5_000),
        [&b"$70000\r\n"[..], &long(b'z', 70_000), b"\r\n"].concat(),
        [&b"+"[..], &long(b'z', 70_000), b"\r\n"].concat(),
        [&b"*20000\r\n"[..], &b":1\r\n".repeat(20_000)].concat(),
        b"+OK\r\n".repeat(5_000),
    ];
    for input in replies {
        reply(&input);
    }
}
