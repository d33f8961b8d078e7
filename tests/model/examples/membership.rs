//! Checks larger membership models than the tests do. Run it manually with `cargo run -p model --example membership`.

use model::membership::beginning::{Bootstrap, BootstrapRules};
use model::membership::change::{ChangeRules, Changing};
use model::membership::explore;

fn changing(name: &str, generations: &[&str], losses: u8) {
    let mut changing = Changing::new(generations, ChangeRules::Protocol);
    changing.losses = losses;
    println!("{name}: {}", explore(changing));
}

fn main() {
    changing("a primary is added", &["1 1 a b c", "1 2 a b c +d"], 0);
    changing("a primary leaves and returns", &["1 1 a b c", "1 2 a b +d", "1 3 a b +c"], 0);
    changing("two primaries are replaced in a row", &["1 1 a b c", "1 2 a b +d", "1 3 a d +e"], 0);
    changing("a primary is replaced, and a member loses its data", &["1 1 a b c", "1 2 a b +d"], 1);
    // Two lists that share only a minority are indistinguishable from a set whose majority has lost all its data.
    let lists = ["abc", "cba"];
    let beginning = Bootstrap { lists, marked: "abc", may_be_unreachable: true, rules: BootstrapRules::Protocol };
    println!("a set without records, with unreachable primaries: {}", explore(beginning));
}
