//! Lists the broker's modules, which are its loggers.

#[path = "../common/node/build/loggers.rs"]
mod loggers;

fn main() -> std::io::Result<()> {
    loggers::write(&[
        ("odradek_broker", "broker"),
        ("odradek_broker_core", "broker/core"),
        ("odradek_broker_storage", "broker/storage"),
    ])
}
