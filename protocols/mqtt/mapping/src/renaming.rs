//! The local name of a topic that a bridge receives.

use mqtt_wire::filter::matches;
use mqtt_wire::message::Qos;

/// One filter that the bridge subscribes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BridgeFilter {
    /// Topic filter.
    pub filter: String,
    /// At most [`Qos::AtLeastOnce`].
    pub qos: Qos,
}

/// The keys of a bridge that decide it.
#[derive(Clone, Copy, Debug)]
pub struct Renaming<'a> {
    /// `filters`
    pub filters: &'a [BridgeFilter],
    /// `topic.strip`, which applies to the filters that begin with it.
    pub stripped: &'a str,
    /// `topic.prefix`
    pub added: &'a str,
}

impl Renaming<'_> {
    /// `None` if nothing is stripped, also because the rest would be empty or reserved.
    fn rest<'t>(&self, remote: &'t str) -> Option<&'t str> {
        let rest = remote
            .strip_prefix(self.stripped)
            .filter(|_| !self.stripped.is_empty())?;
        let mut filters = self.filters.iter().map(|one| &*one.filter);
        let applies = filters.any(|one| one.starts_with(self.stripped) && matches(one, remote));
        (applies && !rest.is_empty() && !rest.starts_with('$')).then_some(rest)
    }

    /// The name here.
    #[must_use]
    pub fn local(&self, remote: &str) -> String {
        [self.added, self.rest(remote).unwrap_or(remote)].concat()
    }

    /// The name at the other broker; of two that have the same local name, the longer.
    #[must_use]
    pub fn remote(&self, local: &str) -> Option<String> {
        let rest = local.strip_prefix(self.added)?;
        let whole = [self.stripped, rest].concat();
        Some(if self.rest(&whole).is_some() {
            whole
        } else {
            rest.to_owned()
        })
    }

    /// The end of a filter that both keep, and what each of them has before it.
    #[must_use]
    pub fn compare<'f>(both: [&Self; 2], filter: &'f str) -> (&'f str, [String; 2]) {
        let rests = both
            .iter()
            .filter_map(|one| filter.strip_prefix(one.stripped));
        let rest = rests.min_by_key(|rest| rest.len()).unwrap_or(filter);
        let head = filter.strip_suffix(rest).unwrap_or_default();
        (
            rest,
            both.map(|one| [one.added, head.strip_prefix(one.stripped).unwrap_or(head)].concat()),
        )
    }
}

#[cfg(test)]
mod tests {
    use mqtt_wire::message::Qos;

    use super::{BridgeFilter, Renaming};

    #[test]
    fn only_the_filters_with_the_prefix_lose_it() {
        let filters = ["s/+", "all/#"].map(|one| BridgeFilter {
            filter: one.into(),
            qos: Qos::AtLeastOnce,
        });
        let new = Renaming {
            filters: &filters,
            stripped: "s/",
            added: "in/",
        };
        for (remote, local) in [
            ("s/a", "in/a"),
            ("all/a", "in/all/a"),
            ("s/$SYS", "in/s/$SYS"),
        ] {
            assert_eq!(new.local(remote), local);
            assert_eq!(new.remote(local).as_deref(), Some(remote));
        }
        let old = Renaming {
            stripped: "",
            ..new
        };
        assert_eq!(
            Renaming::compare([&old, &new], "s/+"),
            ("+", ["in/s/".into(), "in/".into()])
        );
    }
}
