//! The tasks that run for as long as the broker, in one list, so that a shutdown ends all of them.

use odradek_node::World;
use odradek_node::world::TaskHandle;
use parking_lot::Mutex;

pub(super) struct BackgroundTasks {
    world: World,
    /// `None`: the broker stops, and nothing is begun any more.
    handles: Mutex<Option<Vec<TaskHandle>>>,
}

impl BackgroundTasks {
    pub fn new(world: World) -> Self {
        Self { world, handles: Mutex::new(Some(Vec::new())) }
    }

    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(handles) = &mut *self.handles.lock() {
            handles.push(self.world.spawn(name, task));
        }
    }

    /// For a task through which records pass.
    pub fn spawn_serving(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(handles) = &mut *self.handles.lock() {
            handles.push(self.world.spawn_serving(name, task));
        }
    }

    /// Each task ends at its next wait.
    pub fn stop(&self) {
        let handles = self.handles.lock().take();
        handles.into_iter().flatten().for_each(|task| task.abort());
    }
}
