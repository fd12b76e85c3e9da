//! The nodes of the cluster.

use maud::{Html, html};
use serde_json::Value;

use super::{Context, Fields, REFRESH_SECONDS, badge, figure, table};

/// An address at which Kafka clients reach a node.
#[derive(Clone, Debug)]
pub struct KafkaAddress {
    /// The id of the node.
    pub node_id: i32,
    /// The name of the listener.
    pub listener: String,
    /// The address that the listener advertises.
    pub address: String,
    /// Whether only programs on the node's own machine can use it.
    pub is_loopback: bool,
}

/// The page, from the JSON of `GET /cluster`.
#[must_use]
pub fn render(context: &Context, report: &Value, addresses: &[KafkaAddress]) -> String {
    let (health, members) = (
        report.get("health").unwrap_or(&Value::Null),
        report.items("members"),
    );
    let up = members.iter().filter(|member| member.is("up")).count();
    let rows = html! {
        @for member in members {
            @let id = member.get("node_id");
            tr {
                td { "node " (super::or_unknown(member.number("node_id")))
                    small { (member.text("host")) @if id == report.get("node_id") { " (this one)" } }
                }
                td { (badge(state(member))) }
                td { @if id == report.get("controller") { "controller" } @else if member.is("voter") { "voter" }
                    @if !["", "data"].contains(&member.text("role")) { small { (member.text("role")) } }
                }
                td { (kafka_addresses(addresses, id.and_then(Value::as_i64))) }
                td { (member.text("rack")) }
                (member.cell("leaders")) (member.cell("replicas"))
            }
        }
    };
    let content = html! {
        div.heading { h1 { "Cluster" } span.note { (report.text("cluster_id")) } }
        div #cluster data-live {
            @for problem in health.items("problems").iter().filter_map(Value::as_str) {
                p.banner.warning { (context.prose(problem)) }
            }
            dl.figures.cards {
                (figure("Nodes up", &format!("{up} of {}", members.len()), if health.is("has_quorum") { "with a quorum" } else { "no quorum" }))
                (figure("Partitions", &health.count("partitions"), "internal ones included"))
                (figure("Without a leader", &health.count("leaderless"), "partitions"))
                (figure("Under-replicated", &health.count("under_replicated"), "partitions"))
            }
            h2 { "Nodes" }
            (table(&["Node", "State", "Role", "Kafka address", "Rack", "#Leads", "#Replicas"], &rows))
            @if !report.is("clustered") {
                p.note { "This gateway runs alone. " code { "sluice site init" } " sets up a site of several gateways." }
            }
        }
    };
    context.page("Cluster", "Cluster", REFRESH_SECONDS, &content)
}

/// The addresses of a node. Those on loopback are shown only if it has no others.
fn kafka_addresses(all: &[KafkaAddress], node_id: Option<i64>) -> Html {
    let own = || {
        all.iter()
            .filter(|entry| Some(i64::from(entry.node_id)) == node_id)
    };
    let is_local_only = own().all(|entry| entry.is_loopback);
    html! {
        @for entry in own().filter(|entry| entry.is_loopback == is_local_only) {
            div {
                (entry.address)
                small { (entry.listener) @if is_local_only { ", only from that machine" } }
            }
        }
    }
}

fn state(member: &Value) -> &str {
    match member.text("state") {
        _ if !member.is("up") => "down",
        _ if member.is("draining") => "stopping",
        "active" => "up",
        other => other,
    }
}
