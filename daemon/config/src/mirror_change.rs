//! What a change of the mirrors does to stored and waiting records, in words for the operator.
//!
//! The table in `docs/reference/mirror.md` says the same.

use mirror_downlink::Start;
use mirror_policy::topic_names::TargetName;
use mirror_state::SiteSpelling;

use crate::Config;
use crate::mirror::MirrorConfig;
use crate::transform::TransformConfig;
use crate::value::LogEnd;

/// One sentence or two for each effect. Mirrors are paired by name.
/// Each sentence comes with the name of its mirror.
pub fn effects<'a>(old: &'a [MirrorConfig], new: &'a [MirrorConfig]) -> Vec<(&'a str, String)> {
    let is_in = |config: &MirrorConfig, others: &[MirrorConfig]| {
        others.iter().any(|other| other.name == config.name)
    };
    let removed = old.iter().filter(|config| !is_in(config, new));
    let mut all = Vec::new();
    for previous in removed.clone() {
        let name = &previous.name;
        let mut added = new.iter().filter(|config| !is_in(config, old));
        let sentence = match added.find(|next| is_renamed(previous, next)) {
            Some(next) => format!("Mirror {name} is renamed to {}.", next.name),
            None => format!(
                "Mirror {name} stops. Its waiting records are kept until it returns, or until \
                 `sluice mirror forget {name}`."
            ),
        };
        all.push((name.as_str(), sentence));
    }
    for next in new {
        let effects = match old.iter().find(|one| one.name == next.name) {
            Some(previous) if previous == next => continue,
            _ if !next.is_complete() => vec!["holds its records, and sends nothing".to_owned()],
            Some(previous) if previous.is_complete() => of_changed(previous, next),
            _ => of_added(next, removed.clone()),
        };
        all.extend(effects.iter().map(|effect| {
            (
                next.name.as_str(),
                format!("Mirror {} {effect}.", next.name),
            )
        }));
    }
    all
}

/// What a mirror with `start = "latest"` sends after all, because of a new transform.
pub(crate) fn transformed_history(name: &str, [old, new]: [&Config; 2]) -> Vec<String> {
    let mirror = new.mirrors.iter().find(|mirror| mirror.name == name);
    let Some(mirror) = mirror.filter(|mirror| mirror.start == LogEnd::Latest) else {
        return Vec::new();
    };
    let mut sentences = Vec::new();
    for TransformConfig { definition, .. } in &new.transforms {
        let has_run = old.transforms.iter().any(|before| {
            before.definition.input_topic == definition.input_topic
                && before.definition.output_topics == definition.output_topics
        });
        let mut outputs = derived_topics(new, &definition.output_topics);
        outputs.retain(|topic| mirror.priority_of(topic).is_some());
        if !has_run && !outputs.is_empty() {
            sentences.push(format!(
                "Mirror {name} also sends what transform {} makes of the stored records of {}, \
                 because those are new records of {}. `start` leaves them out only if the \
                 transform has caught up before the mirror is added.",
                definition.name,
                definition.input_topic,
                outputs.join(", ")
            ));
        }
    }
    sentences
}

/// These topics, and all that transforms fill from them.
fn derived_topics(config: &Config, topics: &[String]) -> Vec<String> {
    let mut derived = topics.to_vec();
    // No chain is longer than the number of transforms.
    for _ in &config.transforms {
        for TransformConfig { definition, .. } in &config.transforms {
            for output in &definition.output_topics {
                if derived.contains(&definition.input_topic) && !derived.contains(output) {
                    derived.push(output.clone());
                }
            }
        }
    }
    derived
}

fn has_same_target(old: &MirrorConfig, new: &MirrorConfig) -> bool {
    target(old, &old.target) == target(new, &new.target)
}

fn is_renamed(old: &MirrorConfig, new: &MirrorConfig) -> bool {
    old.bootstrap == new.bootstrap && old.topics == new.topics && has_same_target(old, new)
}

fn of_added<'a>(
    new: &MirrorConfig,
    removed: impl Iterator<Item = &'a MirrorConfig> + Clone,
) -> Vec<String> {
    if let Some(old) = removed.clone().find(|old| is_renamed(old, new)) {
        let mut all = vec![format!(
            "continues where mirror {} stopped, once it has reached the centre. Transforms must \
             name it by its new name",
            old.name
        )];
        all.extend(of_changed(old, new));
        return all;
    }
    let start = match new.start {
        LogEnd::Latest => {
            "starts, and sends the records that are stored from now on. If this name was used \
             before, it continues where it stopped"
        }
        LogEnd::Earliest => {
            "starts, and sends all stored records of its topics that were not sent under this name"
        }
    };
    let mut all = vec![start.to_owned()];
    for old in removed.filter(|old| has_same_target(old, new)) {
        all.push(format!(
            "may continue where mirror {} stopped instead, if that has sent one of its topics to \
             the same centre. If mirrors are split or merged, some topics are sent again",
            old.name
        ));
    }
    all.extend(of_added_downlink(new, &[]));
    all
}

fn of_changed(old: &MirrorConfig, new: &MirrorConfig) -> Vec<String> {
    let mut all = Vec::new();
    let (from, to) = (target(old, &old.target), target(new, &new.target));
    if from != to {
        all.push(format!(
            "sends all stored records again, to {to}, or continues where it stopped if it has used \
             that target before. Waiting records no longer go to {from}"
        ));
    }
    if old.site_name() != new.site_name() {
        all.push(format!(
            "marks waiting and new records with the site {}",
            new.site_name()
        ));
    }
    if old.bootstrap != new.bootstrap {
        all.push(format!(
            "sends its waiting records to the new addresses. An earlier centre continues where it \
             stopped. What a new one lacks appears in `sluice status`, and `sluice mirror replay \
             {}` sends it",
            new.name
        ));
    }
    all.extend(of_topics(old, new));
    if old.start != new.start {
        all.push("continues where it is: `start` applies only to a new mirror".to_owned());
    } else if new.start == LogEnd::Latest && (from != to || old.topics != new.topics) {
        all.push("still leaves out the history that `start` has omitted".to_owned());
    }
    if old.mapping != new.mapping {
        all.push("applies `partitions` only to partitions that have sent nothing yet".to_owned());
    }
    if new.drops_oldest && !old.drops_oldest {
        all.push("lets `storage.bytes.max` delete waiting records".to_owned());
    }
    all.extend(of_downlink(old, new));
    if all.is_empty() {
        all.push("reconnects and continues. No record is skipped or repeated".to_owned());
    }
    all
}

fn of_topics(old: &MirrorConfig, new: &MirrorConfig) -> Vec<String> {
    let mut all = Vec::new();
    let may_forward = |patterns: &[String]| {
        let mut patterns = patterns.to_vec();
        patterns.retain(|pattern| !new.keeps_local(pattern));
        patterns
    };
    if let Some(added) = difference(&may_forward(&new.topics), &old.topics) {
        all.push(format!(
            "sends all stored records of {added} that it has not sent before"
        ));
    }
    if let Some(dropped) = difference(&may_forward(&old.topics), &new.topics) {
        all.push(format!(
            "stops forwarding {dropped}, unless another pattern matches. Their waiting records are \
             kept until `sluice mirror forget {}`",
            new.name
        ));
    }
    if let Some(local) = difference(&new.local_topics, &old.local_topics) {
        all.push(format!(
            "does not forward {local}, and gives up their waiting records"
        ));
    }
    if let Some(released) = difference(&may_forward(&old.local_topics), &new.local_topics) {
        all.push(format!(
            "no longer keeps {released} local. If `topics` matches them, it sends all their stored \
             records that it has not sent before"
        ));
    }
    all
}

fn of_downlink(old: &MirrorConfig, new: &MirrorConfig) -> Vec<String> {
    let (before, after) = (downlink_topics(old), downlink_topics(new));
    let mut all = Vec::from_iter(of_added_downlink(new, &before));
    if let Some(dropped) = difference(&before, &after) {
        all.push(format!(
            "stops copying {dropped}, unless another pattern matches, and keeps its position there"
        ));
    }
    if before.is_empty() || after.is_empty() {
        return all;
    }
    let to = target(new, &new.downlink.target);
    if target(old, &old.downlink.target) != to {
        let what = match new.downlink.start {
            Start::Earliest => "all of the centre's records again",
            Start::Latest => "only further records",
        };
        all.push(format!("copies {what} into {to}. A local topic that it filled before continues where it stopped"));
    }
    if old.bootstrap != new.bootstrap {
        all.push("copies the downlink's topics from their start if the centre is new".to_owned());
    }
    all
}

fn of_added_downlink(new: &MirrorConfig, before: &[String]) -> Option<String> {
    let added = difference(&downlink_topics(new), before)?;
    let start = match new.downlink.start {
        Start::Earliest => "first record",
        Start::Latest => "present end",
    };
    Some(format!(
        "copies {added} from the centre, from where it stopped or else from the {start}"
    ))
}

fn label(config: &MirrorConfig) -> String {
    SiteSpelling::default().label(&config.site_name())
}

fn target(config: &MirrorConfig, name: &TargetName) -> String {
    format!("`{}`", name.of(&label(config), "{topic}"))
}

fn downlink_topics(config: &MirrorConfig) -> Vec<String> {
    let patterns = config.downlink.topics.iter();
    patterns
        .map(|one| one.replace("{site}", &label(config)))
        .collect()
}

/// The patterns of `these` that `others` lacks.
fn difference(these: &[String], others: &[String]) -> Option<String> {
    let only = these.iter().filter(|one| !others.contains(one));
    let quoted = Vec::from_iter(only.map(|one| format!("`{one}`")));
    (!quoted.is_empty()).then(|| quoted.join(", "))
}
