//! Lists the broker's modules, which are its loggers.

#[path = "../common/node/build/loggers.rs"]
mod loggers;

fn main() -> std::io::Result<()> {
    loggers::write(&[
        ("odradek_broker", "broker"),
        ("odradek_broker_core", "broker/core"),
        // Their loggers keep the names that they had as modules of this crate.
        ("odradek_broker::replica", "broker/replica"),
        ("odradek_broker", "broker/services"),
        ("odradek_broker_storage", "broker/storage"),
    ])
}
