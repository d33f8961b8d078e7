//! Model checks of the refill: exhaustive searches, and shortest counterexamples in which a simplified rule frees a
//! held lock.

use model::membership::explore;
use model::refill::Clients::{Extender, Owner, ReaderAndWriter, Readers, Rivals};
use model::refill::{Clients, KEPT, Refill, RefillRules};

fn holds(clients: Clients, losses: u8, refillers: usize) {
    let model = Refill { rules: RefillRules::Protocol, clients, losses, refillers };
    let result = explore(model);
    println!("{model:?}: {result}");
    assert!(result.broken.is_empty() && result.missing.is_empty(), "{model:?}: {result}");
}

#[test]
fn two_concurrent_refills_keep_exclusion() {
    holds(Rivals, 1, 2);
}

#[test]
fn second_data_loss_keeps_exclusion() {
    holds(Rivals, 2, 1);
}

#[test]
fn an_owner_keeps_its_lock_through_take_overs() {
    holds(Owner, 2, 1);
    holds(Owner, 1, 2);
}

#[test]
fn readers_keep_a_writer_out() {
    holds(Readers, 1, 1);
    holds(ReaderAndWriter, 1, 1);
}

#[test]
fn a_copy_outlives_an_extension() {
    holds(Extender, 1, 1);
}

/// Each deliberate bug in the refill must let a held lock become free. Each case uses bounds within which the real
/// protocol is safe.
#[test]
fn each_simpler_rule_frees_a_held_lock() {
    for (rules, clients, losses, refillers) in [
        (RefillRules::ReadAtOnce, Rivals, 1, 1),
        (RefillRules::ShortWait, Rivals, 1, 1),
        (RefillRules::LateVotes, Rivals, 1, 1),
        (RefillRules::TornBatches, Rivals, 1, 1),
        (RefillRules::TakeOverWithdrawn, Owner, 1, 1),
        (RefillRules::FewSources, Rivals, 1, 1),
        (RefillRules::QuarantinedSource, Rivals, 2, 1),
        (RefillRules::OneOfSeveral, Rivals, 1, 1),
        (RefillRules::SetIfAbsent, Rivals, 1, 1),
        (RefillRules::PutUnguarded, Rivals, 1, 2),
        (RefillRules::MarkUnguarded, Rivals, 2, 1),
        (RefillRules::SweepByOne, Rivals, 1, 1),
        (RefillRules::SweepTakenOver, Owner, 1, 1),
        (RefillRules::FirstTime, Extender, 1, 1),
        (RefillRules::NoDrift, Extender, 1, 1),
    ] {
        let result = explore(Refill { rules, clients, losses, refillers });
        println!("{rules:?}: {result}");
        assert!(matches!(result.broken[..], [(KEPT, _)]), "{rules:?}: {result}");
    }
}
