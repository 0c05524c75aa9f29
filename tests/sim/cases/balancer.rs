//! The balancer's stories. `tests/sim/run --bugs` shows that each can fail.

use crate::play;

#[test]
fn new_brokers_get_their_share_with_no_needless_copy() {
    play("growth");
}

#[test]
fn nothing_moves_during_a_mass_outage_and_one_dead_broker_is_replaced() {
    play("mass-outage");
}
