//! What a visitor may open. These are the checks of the pages themselves, without their audit.

use std::sync::Arc;

use kafka_lite::catalog::CatalogSnapshot;
use security::access::{Access, Resource};
use security::acl::Operation;
use web::pages::Rights;

#[derive(Debug)]
pub(super) struct VisitorRights {
    pub(super) access: Access,
    /// The listener shows no contents.
    pub(super) is_open: bool,
    /// `None` if the shard has not responded.
    pub(super) catalog: Option<Arc<CatalogSnapshot>>,
}

impl Rights for VisitorRights {
    fn may_describe(&self, topic: &str) -> bool {
        let catalog = self.catalog.as_ref();
        catalog.is_some_and(|catalog| catalog.topic(topic).is_some())
            && self
                .access
                .allows(Operation::Describe, Resource::topic(topic))
    }

    fn may_read(&self, topic: &str) -> bool {
        !self.is_open && self.access.allows(Operation::Read, Resource::topic(topic))
    }

    fn may_run_doctor(&self) -> bool {
        !self.is_open
            && self
                .access
                .allows(Operation::DescribeConfigs, Resource::CLUSTER)
    }
}
