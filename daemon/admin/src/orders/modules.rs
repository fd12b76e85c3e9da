//! Lets an order wait for the modules that the site lacks.
//!
//! The order is tried first, so that one which is wrong anyway costs no download.

use std::sync::Arc;

use admin_api::site::ApplyRequest;
use daemon_config::site::parse_ordered;
use daemon_config::transform::TransformConfig;
use daemon_runtime::lock::lock;
use daemon_site::ledger::Ticket;
use fleet::{Order, Slot};
use health::orders::Download;
use routes::Destination;
use tokio::sync::watch;
use tokio::task::JoinSet;
use transform::ModuleHash;

use super::Task;
use super::download::{Downloader, Source, State};
use crate::access::Caller;

/// The download for the newest order that lacks modules. It ends when it is dropped.
pub(super) struct Job {
    /// The hash of each module, with the name of its transform.
    modules: Vec<(ModuleHash, String)>,
    /// The mirrors on which one of them runs.
    mirrors: Vec<Destination>,
    /// The orders that are tried again when it has ended.
    serials: Vec<u64>,
    /// It was started for the order in force, which this node has lost.
    is_for_restore: bool,
    source: watch::Sender<Source>,
    pub(super) state: watch::Receiver<State>,
    _task: JoinSet<()>,
}

impl Job {
    fn is_running(&self) -> bool {
        matches!(*self.state.borrow(), State::Running(_) | State::Stalled(_))
    }
}

impl State {
    /// `None` unless an order waits for it.
    pub(super) fn facts(&self) -> Option<Download> {
        match self {
            Self::Running(text) | Self::Stalled(text) => Some(Download::Running(text.clone())),
            Self::Failed(error) => Some(Download::Failed(error.clone())),
            Self::Done => None,
        }
    }
}

/// The transforms of an order that name their module by its hash.
fn pinned_transforms(order: &Order) -> Vec<TransformConfig> {
    let request = serde_json::from_str::<ApplyRequest>(&order.body).ok();
    let settings = request.and_then(|request| parse_ordered(&request.text).ok());
    let mut tables = settings
        .map(|settings| settings.transforms)
        .unwrap_or_default();
    tables.retain(|table| table.sha256.is_some());
    tables
}

fn modules_of(order: &Order) -> Vec<(ModuleHash, String)> {
    let tables = pinned_transforms(order).into_iter();
    Vec::from_iter(tables.filter_map(|table| Some((table.sha256?, table.definition.name))))
}

fn mirrors_of(order: &Order) -> impl Iterator<Item = Destination> + use<> {
    let tables = pinned_transforms(order).into_iter();
    tables.filter_map(|table| table.definition.mirror.map(Destination::Mirror))
}

impl Task {
    /// The response of an order's route; `None` while the order waits for a download.
    pub(super) async fn call_with_modules(
        &mut self,
        order: &Order,
        caller: Caller,
        ticket: Ticket,
    ) -> Option<(u16, String)> {
        let is_own =
            |job: &&Job| order.slot == Slot::Settings && job.serials.contains(&order.serial);
        let state = (self.download.as_ref().filter(is_own)).map(|job| job.state.borrow().clone());
        match state {
            Some(State::Running(_) | State::Stalled(_)) => return None,
            Some(State::Failed(reason)) => return Some((503, reason)),
            Some(State::Done) => self.download = None,
            None => {}
        }
        let is_restore = ticket.is_restore;
        let called = self.call(order, caller, ticket).await;
        let (status, body, lacks_module) = called.unwrap_or_else(|reason| (400, reason, false));
        if order.slot == Slot::Request {
            return Some((status, body));
        }
        // The order may rely on the settings that were in force, such as on their hidden variables.
        if let Some(job) = self
            .download
            .as_mut()
            .filter(|_| !is_restore && (400..500).contains(&status))
            && job.is_for_restore
            && job.is_running()
        {
            job.serials.push(order.serial);
            return None;
        }
        // If a module is missing even after its download, the usual pause follows.
        let modules = (lacks_module && state.is_none()).then(|| modules_of(order));
        let Some(modules) = modules else {
            self.download.take_if(|_| !is_restore);
            return Some((status, body));
        };
        let is_shared = |job: &&mut Job| {
            // The order in force does not take the link from a newer one.
            job.is_running() && job.modules == modules || is_restore
        };
        match self.download.as_mut().filter(is_shared) {
            Some(job) => job.serials.push(order.serial),
            None => self.download = Some(self.start_download(order, modules, is_restore)),
        }
        None
    }

    /// Lets the modules that the settings of the gateway's copy name be downloaded, as for the
    /// order that has sent them. Returns whether a download is yet to end.
    pub(super) fn download_for_copy(&mut self, site: &str, text: &str) -> bool {
        if self.download.is_none() && self.admin.process.config.takes_orders() {
            let order = Order::apply(site, text, false, false);
            self.download = Some(self.start_download(&order, modules_of(&order), true));
        }
        let is_done = |job: &Job| matches!(*job.state.borrow(), State::Done);
        self.download.as_ref().is_some_and(|job| !is_done(job))
    }

    fn start_download(
        &self,
        order: &Order,
        modules: Vec<(ModuleHash, String)>,
        is_for_restore: bool,
    ) -> Job {
        let source = watch::Sender::new(self.source());
        let state = watch::Sender::new(State::Running("an order waits for modules".to_owned()));
        let state_receiver = state.subscribe();
        let downloader = Downloader {
            admin: Arc::clone(&self.admin),
            site: order.site.clone(),
            meter: self.progress.meter.clone(),
            source: source.subscribe(),
            state,
            ended: Arc::clone(&self.download_ended),
        };
        let mut task = JoinSet::new();
        task.spawn(downloader.run(modules.clone()));
        Job {
            modules,
            mirrors: mirrors_of(order).collect(),
            serials: vec![order.serial],
            is_for_restore,
            source,
            state: state_receiver,
            _task: task,
        }
    }

    /// Tells the download what the last read of the orders has found. While it makes progress, a
    /// backlog that waits for the orders keeps waiting for the modules that will transform it.
    pub(super) fn update_download(&self) {
        if let Some(job) = &self.download {
            if matches!(*job.state.borrow(), State::Running(_)) {
                let site = &self.admin.process.site;
                (job.mirrors.iter()).for_each(|mirror| site.extend_wait_for_orders(mirror));
            }
            let source = self.source();
            if *job.source.borrow() != source {
                job.source.send_replace(source);
            }
        }
    }

    fn source(&self) -> Source {
        let running = self.admin.process.settings();
        let limiting = self.running_mirror(&running).unwrap_or(&self.own_mirror);
        let link = lock(&self.link);
        Source {
            connection: link.topic.mirror().clone(),
            limiting_mirror: limiting.name.clone(),
            indexes: link.inbox.modules.clone(),
        }
    }
}
