//! Notices that a lane's destination has changed, and says what follows. The steps are in
//! `lane::destination`.

use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::progress::Target;

use super::Mirror;
use crate::lane::{Lane, Switch};

impl Mirror {
    /// A partition of the centre, if it exists.
    pub(super) fn find_target(&self, topic: &str, partition: i32) -> Option<Target> {
        let info = self.link.metadata.topic(topic)?;
        info.leaders.get(usize::try_from(partition).ok()?)?;
        Some(Target {
            cluster_id: self.link.metadata.cluster_id().to_owned(),
            topic: topic.to_owned(),
            topic_id: info.topic_id,
            partition,
        })
    }

    /// Follows a change of the centre; returns whether the lane must wait before that.
    pub(super) fn follow_centre(&mut self, now: &Now, lane: &mut Lane) -> bool {
        let Some(cluster_id) = self.link.metadata.centre_id() else {
            return false;
        };
        lane.must_identify_centre = false;
        if !lane.has_left(cluster_id) {
            lane.has_reached_centre = true;
            return false;
        }
        // The dead letters of a retry go to whichever centre is configured.
        let earlier = lane.earlier(Some(cluster_id)).cloned();
        match earlier.filter(|_| !lane.key.source.is_retry()) {
            None => lane.remember_destination(),
            Some(_) if lane.awaits_result() => return true,
            earlier @ Some(_) => {
                let switch = lane.switch(now, earlier);
                self.report_switch(now, lane, &switch);
            }
        }
        false
    }

    /// Gives a lane another partition if its own is gone from the same topic: the centre was
    /// restored from a backup that is older than that partition. The check of receipts has already
    /// noted what was lost with it.
    pub(super) fn leave_missing_partition(&mut self, now: &Now, lane: &mut Lane) {
        let metadata = &self.link.metadata;
        let Some(left) = &lane.progress.target else {
            return;
        };
        let is_missing = metadata.is_current(&left.topic)
            && metadata.lacks_partition(&left.topic, left.partition)
            && left.topic == lane.target_topic
            && !self.is_replaced(left);
        if !is_missing || !lane.is_lagging() || lane.awaits_result() {
            return;
        }
        let count = metadata
            .topic(&left.topic)
            .map_or(0, |info| info.leaders.len());
        let chosen = self.choose_partition(lane, i32::try_from(count).unwrap_or(i32::MAX));
        let Some(target) = chosen
            .ok()
            .and_then(|index| self.find_target(&left.topic, index))
        else {
            return;
        };
        let text = format!(
            "topic {} has lost partitions at the centre and now has {count}; topic {} continues in \
             those, so the records of a key may be in another partition than before",
            target.topic, lane.topic
        );
        if self.has_absence_lasted(lane) {
            lane.move_to_partition(now, target);
            self.link.warnings.warn(now, Kind::Destination, &text);
        }
    }

    pub(super) fn report_switch(&mut self, now: &Now, lane: &Lane, switch: &Switch) {
        let effect = match switch.is_return {
            true if switch.resent.is_empty() => "it continues where it stopped there",
            true => "it continues where it stopped there, so the records since then are sent again",
            false => "all stored records are sent again, to the new target",
        };
        let topic = &lane.topic;
        let target = lane.progress.target.as_ref().map_or_else(
            || lane.target_topic.clone(),
            |one| format!("{} in cluster {}", one.topic, one.cluster_id),
        );
        let text = format!(
            "the destination of topic {topic} has changed to {target}: {effect}; `sluice mirror \
             status` lists them as a replay"
        );
        self.link.warnings.warn(now, Kind::Destination, &text);
    }
}
