//! The consumer that counts what has arrived, in a thread of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use daemon_client::fetch::{Fetcher, Position, Verdict};
use daemon_client::offsets::TopicPartition;
use daemon_client::{ClientError, Cluster};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::record_batch::Record;

use super::TOPIC;

/// Pause between two looks whether the mirror has made the topic.
const TOPIC_PAUSE: Duration = Duration::from_millis(100);

/// A running consumer; it ends with the process.
#[derive(Debug)]
pub(super) struct Consumer<J> {
    judge: Arc<Mutex<J>>,
    thread: Option<JoinHandle<Result<(), ClientError>>>,
}

impl<J: Default + Send + 'static> Consumer<J> {
    /// Starts it; `take` gives each record to the judge.
    pub(super) fn start(cluster: Cluster, take: fn(&mut J, &Record<'_>)) -> std::io::Result<Self> {
        let judge = Arc::new(Mutex::new(J::default()));
        let shared = Arc::clone(&judge);
        let thread = thread::Builder::new()
            .name("consumer".to_owned())
            .spawn(move || consume(cluster, &shared, take))?;
        Ok(Self {
            judge,
            thread: Some(thread),
        })
    }

    /// What it has found so far.
    pub(super) fn findings<T>(&self, read: fn(&J) -> T) -> T {
        read(&self.judge.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Why it has ended, if it has.
    pub(super) fn failure(&mut self) -> Option<ClientError> {
        let ended = self.thread.take_if(|thread| thread.is_finished())?;
        let died = || ClientError::Other("the consumer thread failed".to_owned());
        Some(match ended.join() {
            Ok(Err(error)) => error,
            Ok(Ok(())) | Err(_) => died(),
        })
    }
}

fn consume<J>(
    mut cluster: Cluster,
    judge: &Mutex<J>,
    take: fn(&mut J, &Record<'_>),
) -> Result<(), ClientError> {
    let names = [TOPIC.to_owned()];
    let topic = loop {
        let found = cluster.topics(Some(&names), false)?.into_iter().next();
        match found {
            Some(topic) if topic.error == ErrorCode::None && !topic.partitions.is_empty() => {
                break cluster.topic(&topic.name, false)?;
            }
            Some(_) | None => thread::sleep(TOPIC_PAUSE),
        }
    };
    let start = Position {
        next: 0,
        first_wanted: 0,
        end: None,
        end_time: None,
    };
    let partitions = topic.partitions.iter();
    let positions: BTreeMap<_, _> = partitions
        .map(|partition| (TopicPartition::new(TOPIC, partition.id), start))
        .collect_by_insert();
    let mut fetcher = Fetcher::new(false);
    fetcher.assign(positions);
    loop {
        fetcher.poll::<ClientError>(&mut cluster, &mut |_, delivery| {
            let mut judge = judge.lock().unwrap_or_else(PoisonError::into_inner);
            take(&mut judge, delivery.record);
            Ok(Verdict::More)
        })?;
    }
}
