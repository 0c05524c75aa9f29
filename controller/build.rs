//! Lists the controller's modules, which are its loggers.

#[path = "../common/node/build/loggers.rs"]
mod loggers;

fn main() -> std::io::Result<()> {
    loggers::write(&[("odradek_controller", "controller"), ("odradek_controller_core", "controller/core")])
}
