//! Notes the topics that have more lanes than release 0.5.0 forwards, which prevents a rollback.
//!
//! Layout: `docs/formats/mirror-state.md`.

use std::rc::Rc;

use kafka_lite::catalog::CatalogSnapshot;
use node::shard::Shard;
use runtime::task;

use crate::base::limits::MIRROR_STATE_RETRY;

const SPACE: &str = "mirror.wide";
const VERSION: u8 = 1;

/// One such topic that still exists.
#[must_use]
pub fn wide_topic(catalog: &CatalogSnapshot) -> Option<&str> {
    let mut topics = catalog.entries(SPACE).map(|(topic, _)| topic);
    topics.find(|topic| catalog.topic(topic).is_some())
}

pub(crate) async fn note_wide_topic(shard: Rc<Shard>, topic: String) {
    while shard.catalog().entry(SPACE, &topic).is_none() {
        let stored = node::entries::update(
            &shard,
            SPACE,
            topic.clone(),
            Box::new(|_| Some(vec![VERSION])),
        );
        if stored.await.is_ok() {
            return;
        }
        task::sleep(MIRROR_STATE_RETRY).await;
    }
}
