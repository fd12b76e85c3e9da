//! Calls from the control thread to the shards.
//!
//! The control thread (admin HTTP, bridges, signals) runs tokio and reaches the shards through the
//! same rings as they use among themselves.

use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use daemon_node_base::ShardId;
use daemon_node_base::limits::SHARD_ANSWER_TIMEOUT;
use daemon_runtime::lock::lock;
use daemon_runtime::mail::{MailSender, TooManySenders};
use daemon_runtime::task;
use thiserror::Error;
use tokio::sync::oneshot;

use super::{Message, Process, Shard};

/// Pause before a message that did not fit a shard's ring is tried again.
const FULL_RING_PAUSE: Duration = Duration::from_millis(1);

/// The control thread's way to all shards.
pub struct Control {
    senders: Vec<Mutex<MailSender<Message>>>,
}

/// A shard did not answer in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("timeout waiting for shard {shard}")]
pub struct NoAnswer {
    /// The shard.
    pub shard: ShardId,
}

impl Control {
    /// Rings to all shards.
    ///
    /// # Errors
    /// [`TooManySenders`].
    pub fn new(process: &Process) -> Result<Self, TooManySenders> {
        let senders = process
            .mailboxes
            .iter()
            .map(|mailbox| mailbox.connect(None).map(Mutex::new))
            .collect::<Result<_, _>>()?;
        Ok(Self { senders })
    }

    /// Numbers of all shards.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        0..ShardId::try_from(self.senders.len()).unwrap_or(ShardId::MAX)
    }

    /// Runs `question` on a shard and returns its result.
    ///
    /// # Errors
    /// [`NoAnswer`] after [`SHARD_ANSWER_TIMEOUT`].
    pub async fn ask<T: Send + 'static>(
        &self,
        shard: ShardId,
        question: impl FnOnce(&Rc<Shard>) -> T + Send + 'static,
    ) -> Result<T, NoAnswer> {
        self.ask_later(shard, |shard, answer| {
            // The asker may have given up.
            let _gone: Result<(), T> = answer.send(question(shard));
        })
        .await
    }

    /// Like [`Control::ask`], for a task that runs on the shard.
    ///
    /// # Errors
    /// [`NoAnswer`] after [`SHARD_ANSWER_TIMEOUT`].
    pub async fn ask_async<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        shard: ShardId,
        task: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
    ) -> Result<T, NoAnswer> {
        let asked = tokio::time::timeout(SHARD_ANSWER_TIMEOUT, self.run(shard, task));
        asked.await.unwrap_or(Err(NoAnswer { shard }))
    }

    /// Like [`Control::ask`], for an answer that comes later.
    ///
    /// # Errors
    /// [`NoAnswer`] after [`SHARD_ANSWER_TIMEOUT`].
    pub async fn ask_later<T: Send + 'static>(
        &self,
        shard: ShardId,
        question: impl FnOnce(&Rc<Shard>, oneshot::Sender<T>) + Send + 'static,
    ) -> Result<T, NoAnswer> {
        let asked = self.call(shard, question);
        match tokio::time::timeout(SHARD_ANSWER_TIMEOUT, asked).await {
            Ok(answered) => answered,
            Err(_elapsed) => Err(NoAnswer { shard }),
        }
    }

    /// Like [`Control::ask_later`], for work that takes as long as it takes.
    ///
    /// # Errors
    /// [`NoAnswer`] when the shard has dropped the question.
    pub async fn call<T: Send + 'static>(
        &self,
        shard: ShardId,
        question: impl FnOnce(&Rc<Shard>, oneshot::Sender<T>) + Send + 'static,
    ) -> Result<T, NoAnswer> {
        let (answer, result) = oneshot::channel();
        self.send(shard, Box::new(move |shard| question(shard, answer)))
            .await;
        result.await.map_err(|_| NoAnswer { shard })
    }

    /// Like [`Control::ask`], without a time limit. The steps of a start use it: they are not
    /// retried, and a shard may be busy with clients that have been waiting.
    ///
    /// # Errors
    /// [`NoAnswer`] when the shard has dropped the step.
    pub async fn execute<T: Send + 'static>(
        &self,
        shard: ShardId,
        step: impl FnOnce(&Rc<Shard>) -> T + Send + 'static,
    ) -> Result<T, NoAnswer> {
        self.call(shard, |shard, result| drop(result.send(step(shard))))
            .await
    }

    /// Like [`Control::ask_async`], without a time limit.
    ///
    /// # Errors
    /// [`NoAnswer`] when the shard has dropped the task.
    pub async fn run<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        shard: ShardId,
        task: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
    ) -> Result<T, NoAnswer> {
        self.call(shard, |shard, answer| {
            let task = task(Rc::clone(shard));
            task::spawn(async move {
                // The asker may have given up.
                let _gone: Result<(), T> = answer.send(task.await);
            });
        })
        .await
    }

    /// The first trouble of any shard; not to answer is one.
    pub async fn ask_all(&self, question: fn(&Shard) -> Option<String>) -> Option<String> {
        for shard in self.shards() {
            match self.ask(shard, move |shard| question(shard)).await {
                Ok(None) => {}
                Ok(Some(trouble)) => return Some(trouble),
                Err(no_answer) => return Some(no_answer.to_string()),
            }
        }
        None
    }

    /// Runs `task` on all shards at once, and returns when the last one has finished.
    ///
    /// # Errors
    /// The first shard that did not answer.
    pub async fn run_on_all<F: Future<Output = ()> + 'static>(
        &self,
        task: impl FnOnce(Rc<Shard>) -> F + Clone + Send + 'static,
    ) -> Result<(), NoAnswer> {
        let mut running = Vec::new();
        for shard in self.shards() {
            let (answer, result) = oneshot::channel();
            let task = task.clone();
            let message: Message = Box::new(move |shard: &Rc<Shard>| {
                let shard = Rc::clone(shard);
                task::spawn_joinable(async move {
                    task(shard).await;
                    let _gone: Result<(), ()> = answer.send(());
                });
            });
            self.send(shard, message).await;
            running.push((shard, result));
        }
        for (shard, result) in running {
            result.await.map_err(|_| NoAnswer { shard })?;
        }
        Ok(())
    }

    async fn send(&self, shard: ShardId, message: Message) {
        let Some(sender) = self.senders.get(usize::from(shard)) else {
            return;
        };
        let mut message = message;
        loop {
            let sent = lock(sender).try_send(message);
            match sent {
                Ok(()) => return,
                Err(returned) => message = returned,
            }
            tokio::time::sleep(FULL_RING_PAUSE).await;
        }
    }
}
