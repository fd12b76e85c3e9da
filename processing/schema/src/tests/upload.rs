//! Schemas on their way from one registry to another.

use std::cell::RefCell;
use std::task::{Context, Poll, Waker};

use serde_json::{Value, json};

use super::{Registry, record};
use crate::naming::Usage;
use crate::parser::{Engine, Parser};
use crate::{Bundle, Error, Provenance, Registries, upload};

#[derive(Default)]
struct Pair {
    gateway: Registry,
    centre: RefCell<Registry>,
}

impl Registries for Pair {
    async fn local(&self, id: i32) -> Result<(Bundle, Provenance), String> {
        Ok((
            self.gateway.index.bundle(id).unwrap(),
            self.gateway.index.provenance(id),
        ))
    }

    async fn reads(&self, reader: &Bundle, writer: &Bundle) -> Result<bool, String> {
        Ok(Engine::default()
            .compare(reader, writer)
            .unwrap()
            .is_empty())
    }

    async fn send(
        &self,
        method: &'static str,
        path: String,
        body: String,
    ) -> Result<(u16, Vec<u8>), String> {
        let body = serde_json::from_str(&body).unwrap_or_default();
        Ok(
            match self
                .centre
                .borrow_mut()
                .call(&format!("{method} {path}"), &body)
            {
                Ok(response) => (200, response.to_string().into_bytes()),
                Err(code) => (Error::new(code, "").status(), Vec::new()),
            },
        )
    }
}

impl Pair {
    fn register(&mut self, subject: &str, body: &Value) -> i32 {
        self.gateway
            .register(subject, body)
            .unwrap()
            .try_into()
            .unwrap()
    }

    /// Forwards a version of the subject `s`, and returns the ids of a subject at the centre.
    fn forward(&self, id: i32, shown: &str) -> Vec<i32> {
        let destinations = [("s".to_owned(), Some("s"))];
        let mut upload = Box::pin(upload(self, id, &destinations));
        let result = upload
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(result, Poll::Ready(Ok(_))), "{result:?}");
        self.centre.borrow().index.ids(shown)
    }
}

#[test]
fn versions_arrive_in_their_order_whichever_record_comes_first() {
    // The third cannot read the first.
    let history = [
        record(&[("a", "int", false)]),
        record(&[("a", "long", false), ("b", "int", true)]),
        record(&[("a", "long", false), ("b", "int", false)]),
    ];
    for order in [[2, 0, 1], [1, 0, 2], [0, 2, 1]] {
        let mut pair = Pair::default();
        let ids = history.each_ref().map(|one| pair.register("s", one));
        assert_eq!(order.map(|at| pair.forward(ids[at], "s"))[2], ids);
    }
}

#[test]
fn references_arrive_after_their_earlier_versions() {
    let mut pair = Pair::default();
    let ids = ["int", "long"].map(|kind| pair.register("base", &record(&[("a", kind, false)])));
    let reference = json!({"name": "Reading", "subject": "base", "version": 2});
    let user = pair.register(
        "s",
        &json!({"schema": r#"["Reading"]"#, "references": [reference]}),
    );
    assert_eq!(pair.forward(user, "base"), ids);
}

#[test]
fn an_earlier_version_never_blocks_the_one_that_is_needed() {
    for (level, count) in [("FULL", 1), ("BACKWARD", 2), ("NONE", 3)] {
        let mut pair = Pair::default();
        for (registry, level) in [(&mut pair.gateway, "NONE"), (pair.centre.get_mut(), level)] {
            registry
                .call("PUT /config", &json!({"compatibility": level}))
                .unwrap();
        }
        let ids = ["int", "string", "long"]
            .map(|kind| pair.register("s", &record(&[("a", kind, false)])));
        let arrived = pair.forward(ids[2], "s");
        assert_eq!(
            (arrived.len(), arrived.last()),
            (count, Some(&ids[2])),
            "{level}"
        );
    }
}

#[test]
fn subjects_follow_from_the_names_of_topic_and_record() {
    let record_names = ["Reading", "db-1.Row", "key-value"].map(str::to_owned);
    for (local, remote, is_foreign) in [
        ("Reading t-value", "hq-value", false),
        (
            "t-Reading t-db-1.Row Reading",
            "hq-Reading hq-db-1.Row",
            false,
        ),
        ("Reading db-1.Row", "Reading db-1.Row", false),
        ("key-value", "key-value", false),
        ("t-2-Reading", "hq-Reading", true),
        ("t-2-value t-key", "hq-value", true),
        ("boiler.v1", "hq-value", false),
    ] {
        let subjects = Vec::from_iter(local.split(' ').map(str::to_owned));
        let usage = Usage {
            id: 1,
            subjects: &subjects,
            record_names: &record_names,
            topic: "t",
            part: "value",
        };
        let found = Vec::from_iter(usage.destinations("hq").into_iter().map(|one| one.0));
        assert_eq!(
            (&*found.join(" "), usage.is_foreign()),
            (remote, is_foreign),
            "{local}"
        );
    }
}
