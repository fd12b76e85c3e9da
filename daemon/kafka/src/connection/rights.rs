//! Keeps a connection from acting on rights that its user no longer has.

use std::rc::Rc;

use daemon_access::limits::CHANGE_WITHOUT_QUORUM;
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::api::ApiKey;

use super::Connection;
use crate::limits::REVOKED_RESPONSE_TIME;

const REVOKED: &str = "the login has been revoked";

impl Connection {
    /// Closes the connection if its login has ended. A client that changes its own password gets
    /// the response first, and has no rights meanwhile.
    pub(crate) fn close_if_revoked(self: &Rc<Self>, shard: &Shard) {
        if self.is_closed() || !self.session.is_revoked(shard) {
            return;
        }
        let changes_users = (self.answers.borrow().slots.iter())
            .any(|slot| slot.key == ApiKey::AlterUserScramCredentials);
        if !changes_users {
            return self.close(REVOKED);
        }
        let this = Rc::clone(self);
        self.spawn(async move {
            task::sleep(REVOKED_RESPONSE_TIME).await;
            this.close(REVOKED);
        });
    }

    /// Waits until the node has the current users and ACLs, before an administrative request is
    /// authorized. False if it is cut off, or the connection is closed meanwhile.
    pub(super) async fn confirm_rights(&self, shard: &Rc<Shard>, key: ApiKey) -> bool {
        let caught_up = self.unless_closed(controller::catch_up(shard)).await;
        if matches!(caught_up, Some(Err(_))) {
            CHANGE_WITHOUT_QUORUM.reached(format_args!("client {}: {}", self.peer(), key.name()));
        }
        matches!(caught_up, Some(Ok(())))
    }
}
