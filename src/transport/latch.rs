//! A one-way flag that tasks can wait for.

use async_std::channel::{Receiver, Sender, bounded};

/// Starts unset, and stays set once it has been set. Clones share the flag.
#[derive(Clone)]
pub struct Latch(Sender<()>, Receiver<()>);

impl Default for Latch {
    fn default() -> Latch {
        let (sender, receiver) = bounded(1);
        Latch(sender, receiver)
    }
}

impl Latch {
    pub fn set(&self) {
        self.0.close();
    }

    pub fn is_set(&self) -> bool {
        self.0.is_closed()
    }

    pub async fn wait(&self) {
        // Nothing is ever sent, so this returns when the channel is closed.
        let _ = self.1.recv().await;
    }
}
