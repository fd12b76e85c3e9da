//! Plans changes of configs, of topics and of brokers.
//!
//! What it is not    what a value may be: that is `topic_config`.
//! Source            Kafka 4.3 `ConfigurationControlManager`.

use std::sync::Arc;

use super::{CatalogLimit, Planner};
use crate::catalog::command::Command;
use crate::catalog::snapshot::Topic;
use crate::catalog::state::{CatalogFault, config_bytes};
use crate::catalog::topic_name::AUDIT_TOPIC;
use crate::error_code::ErrorCode;
use crate::limits;
use crate::topic_config::{
    ConfigChange, ConfigEdit, ConfigMap, alter_broker_configs, alter_topic_configs, apply_edits,
    check_topic_conflicts, replace_broker_configs, replace_topic_configs,
};

impl Planner<'_> {
    /// Plans an IncrementalAlterConfigs of a topic.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION, INVALID_CONFIG, INVALID_REQUEST; POLICY_VIOLATION when the
    /// configs of all topics would grow beyond their memory.
    pub fn alter_topic_configs(
        &mut self,
        name: &str,
        changes: &[ConfigChange<'_>],
    ) -> Result<Command, CatalogFault> {
        let topic = self
            .view()
            .topic(name)
            .ok_or_else(CatalogFault::unknown_topic)?;
        let edits = alter_topic_configs(&topic.configs, changes, &self.layers)?;
        self.planned_edits(topic, edits)
    }

    /// Plans an AlterConfigs of a topic: what is not named goes back to its default.
    ///
    /// # Errors
    /// As [`Planner::alter_topic_configs`].
    pub fn replace_topic_configs(
        &mut self,
        name: &str,
        configs: &[(&str, Option<&str>)],
    ) -> Result<Command, CatalogFault> {
        let topic = self
            .view()
            .topic(name)
            .ok_or_else(CatalogFault::unknown_topic)?;
        let edits = replace_topic_configs(&topic.configs, configs, &self.layers)?;
        self.planned_edits(topic, edits)
    }

    /// Plans an IncrementalAlterConfigs of one broker, or with `None` of all.
    ///
    /// # Errors
    /// INVALID_REQUEST for a node that is not registered or a config set at start, INVALID_CONFIG.
    pub fn alter_broker_configs(
        &self,
        node_id: Option<i32>,
        changes: &[ConfigChange<'_>],
    ) -> Result<Command, CatalogFault> {
        self.check_node(node_id)?;
        let current = self.view().broker_configs(node_id);
        let edits = alter_broker_configs(current, changes, &self.layers)?;
        self.broker_command(node_id, edits)
    }

    /// Plans an AlterConfigs of one broker, or with `None` of all.
    ///
    /// # Errors
    /// As [`Planner::alter_broker_configs`].
    pub fn replace_broker_configs(
        &self,
        node_id: Option<i32>,
        configs: &[(&str, Option<&str>)],
    ) -> Result<Command, CatalogFault> {
        self.check_node(node_id)?;
        let current = self.view().broker_configs(node_id);
        let edits = replace_broker_configs(current, configs, &self.layers)?;
        self.broker_command(node_id, edits)
    }

    /// Defaults that contradict each other would refuse every new topic, the broker's own too.
    fn broker_command(
        &self,
        node_id: Option<i32>,
        edits: Vec<ConfigEdit>,
    ) -> Result<Command, CatalogFault> {
        let mut edited = self.view().broker_configs(node_id).clone();
        apply_edits(&mut edited, &edits);
        let mut layers = self.layers;
        match node_id {
            Some(_) => layers.dynamic_broker = &edited,
            None => layers.dynamic_default = &edited,
        }
        check_topic_conflicts(&ConfigMap::new(), &layers)?;
        Ok(Command::AlterBrokerConfigs { node_id, edits })
    }

    /// Notes planned edits and makes their command. What they free is room for later requests.
    fn planned_edits(
        &mut self,
        topic: &Arc<Topic>,
        edits: Vec<ConfigEdit>,
    ) -> Result<Command, CatalogFault> {
        let growth_bytes = self.check_config_room(&topic.configs, &edits)?;
        let command = config_command(topic, self.is_own(&topic.name), edits)?;
        self.planned_config_bytes += growth_bytes;
        Ok(command)
    }

    /// Returns the bytes that edits add, if they fit. Those that add none fit whatever is held.
    pub(super) fn check_config_room(
        &self,
        current: &ConfigMap,
        edits: &[ConfigEdit],
    ) -> Result<usize, CatalogFault> {
        let mut edited = current.clone();
        apply_edits(&mut edited, edits);
        let growth_bytes = config_bytes(&edited).saturating_sub(config_bytes(current));
        let present_bytes = self.catalog.config_bytes() + self.planned_config_bytes;
        let bytes_max = self.metadata_scale() * limits::CONFIG_BYTES_PER_PARTITION;
        if growth_bytes == 0 || present_bytes + growth_bytes <= bytes_max {
            return Ok(growth_bytes);
        }
        let message = format!(
            "Topic configs are limited to {bytes_max} bytes in total; {present_bytes} are in use \
             and {growth_bytes} more were requested. Remove configs or raise the broker's \
             `memory`."
        );
        (self.on_limit)(CatalogLimit::ConfigBytes, &message);
        Err(CatalogFault::new(ErrorCode::PolicyViolation, message))
    }

    fn check_node(&self, node_id: Option<i32>) -> Result<(), CatalogFault> {
        match node_id {
            Some(node_id) if !self.view().nodes().contains_key(&node_id) => {
                let message = format!("Broker {node_id} is not registered.");
                Err(CatalogFault::new(ErrorCode::InvalidRequest, message))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// The broker's topics keep the cleanup policy that their content needs.
fn config_command(
    topic: &Arc<Topic>,
    is_own: bool,
    edits: Vec<ConfigEdit>,
) -> Result<Command, CatalogFault> {
    let breaks = |edit: &ConfigEdit| {
        edit.name == "cleanup.policy" && edit.value.as_deref() != Some("compact")
    };
    let tiers = |edit: &ConfigEdit| {
        let value = edit.value.as_deref().unwrap_or_default();
        edit.name == "remote.storage.enable" && value.trim().eq_ignore_ascii_case("true")
    };
    if topic.is_internal() && edits.iter().any(tiers) {
        let message = format!("Topic '{}' is internal and cannot be tiered.", topic.name);
        return Err(CatalogFault::new(ErrorCode::InvalidConfig, message));
    }
    if &*topic.name == AUDIT_TOPIC && !edits.iter().all(keeps_audit_trail) {
        let message = format!(
            "Of topic '{AUDIT_TOPIC}' only retention.bytes can be changed, to at least {}.",
            limits::AUDIT_RETENTION_BYTES_MIN
        );
        return Err(CatalogFault::new(ErrorCode::InvalidConfig, message));
    }
    if is_own && edits.iter().any(breaks) {
        let message = format!(
            "Topic '{}' is internal and must stay compacted.",
            topic.name
        );
        return Err(CatalogFault::new(ErrorCode::InvalidConfig, message));
    }
    Ok(Command::AlterTopicConfigs {
        topic_id: topic.topic_id,
        edits,
    })
}

/// Whether an edit cannot be used to delete recent audit records.
fn keeps_audit_trail(edit: &ConfigEdit) -> bool {
    let bytes = edit.value.as_deref().and_then(|text| text.parse().ok());
    edit.name == "retention.bytes"
        && matches!(bytes, Some(-1 | limits::AUDIT_RETENTION_BYTES_MIN..))
}
