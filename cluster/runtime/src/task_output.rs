//! The output of a task, with its type erased.

use std::any::Any;

/// Carries a result of any type from another task or thread.
///
/// The code of tasks and channels is large, and is compiled again for each type of output. With this type it is
/// compiled once, for the price of one allocation.
#[derive(Debug)]
pub struct TaskOutput(Box<dyn Any + Send>);

/// A closure for another thread, with its own type and that of its output erased.
pub type BoxedWork = Box<dyn FnOnce() -> TaskOutput + Send>;

impl TaskOutput {
    /// Erases the type of `output`.
    pub fn new<T: Send + 'static>(output: T) -> TaskOutput {
        TaskOutput(Box::new(output))
    }

    /// Returns the value that was passed to [`TaskOutput::new`].
    ///
    /// # Panics
    /// Panics if that value is not a `T`.
    pub fn into_inner<T: 'static>(self) -> T {
        match self.0.downcast() {
            Ok(output) => *output,
            Err(_) => panic!("a task's output was read as another type than it has"),
        }
    }
}
