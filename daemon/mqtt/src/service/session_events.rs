//! Passes the records and the events of `__mqtt_sessions` to the modules that they concern.

use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::state::StoredState;
use daemon_mqtt_storage::state::sessions::SessionEvents;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use futures_util::future::LocalBoxFuture;
use mqtt::session::{Session, SessionFormatError, SessionKey};
use storage_policy::losses::Cause;

use crate::client::wills;
use crate::routing::router::{offline, scanner};
use crate::routing::shares;
use crate::service::MqttService;

pub(super) struct Dispatcher;

impl SessionEvents for Dispatcher {
    fn load(
        &self,
        shard: &Rc<Shard>,
        key: &SessionKey,
        value: Option<&[u8]>,
    ) -> Result<(), SessionFormatError> {
        match key {
            SessionKey::Group(name) => shares::receive(shard, name, value),
            SessionKey::Forward(name, partition) => {
                let cursors = &shard.service::<MqttService>().bridge_cursors;
                cursors.receive(name, *partition, value);
            }
            SessionKey::Discovered(_) | SessionKey::Scanned(_) => {
                scanner::current(shard).core.borrow_mut().load(key, value)?;
            }
            SessionKey::Will(client_id) => wills::load(shard, client_id, value)?,
            SessionKey::Session(_)
            | SessionKey::Window(_)
            | SessionKey::Gaps(_)
            | SessionKey::Intent(..) => {
                let store = &StoredState::of(shard).sessions.store;
                store.borrow_mut().load(key, value)?;
            }
        }
        Ok(())
    }

    fn handle_loaded(&self, shard: &Rc<Shard>, members: &[(Arc<str>, Arc<str>)]) {
        shares::settle_loaded(shard, members);
        task::spawn(offline::add_loaded(Rc::clone(shard)));
    }

    fn handle_unloaded(&self, shard: &Rc<Shard>) {
        wills::unload(shard);
        scanner::unload(shard);
        shard.service::<MqttService>().bridge_cursors.unload();
        shares::unload(shard);
    }

    fn handle_evicted(&self, shard: &Rc<Shard>, client_id: &str, session: &Session) {
        offline::record_backlog(shard, client_id, session, Cause::SessionLimit);
    }

    fn leave_group<'a>(
        &self,
        shard: &'a Rc<Shard>,
        group: &'a Arc<str>,
        client_id: &'a Arc<str>,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(shares::forget(shard, group, client_id))
    }
}
