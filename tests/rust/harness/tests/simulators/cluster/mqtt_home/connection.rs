//! A client's connection at a home: what the daemon's connection does, without bytes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cluster::forward::Sequence;
use mqtt::inbound::{Admission, Inbound, PublishToken};
use mqtt::ordering::closing::{self, Closed};
use mqtt::ordering::exact::{self, Publisher};
use mqtt::ordering::wills::{self, Connecting, WillHost};
use mqtt::ordering::{Appended, Host, Publication, Turns, recovery};
use mqtt::session::{Intent, Session, SessionKey};
use mqtt::store::{Change, Intents, SessionStore};
use mqtt::will::LastWill;
use mqtt_wire::message::{Message, Qos};
use mqtt_wire::reason::ReasonCode;
use storage_segments::notify::Changes;

use super::forwarding::Record;
use super::history::{Reading, Value};
use super::service::Service;
use super::{Mqtt, TOPICS};

#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Publish(Reading),
    Release,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Response {
    Connected { is_present: bool },
    Acknowledged(u16, ReasonCode),
    Completed(u16),
}

pub(super) struct Connection {
    pub(super) id: u64,
    service: Rc<Service>,
    client: usize,
    client_id: Arc<str>,
    requests: RefCell<Vec<(u16, Request)>>,
    pub(super) responses: RefCell<Vec<Response>>,
    inbound: RefCell<Inbound>,
    intents: RefCell<Intents>,
    turns: Turns,
    sequence: Sequence,
    next_index: Cell<u32>,
    /// Publishes and releases with QoS 2 that are under way, and publishes with QoS 1.
    exact_steps: Cell<usize>,
    appends: Rc<Cell<usize>>,
    is_abandoned: Cell<bool>,
    is_closed: Cell<bool>,
    changed: Changes,
}

impl Connection {
    pub(super) fn open(service: &Rc<Service>, client: usize) -> Rc<Self> {
        let connection = Rc::new(Self {
            id: Mqtt::of(&service.world).new_id(),
            service: service.clone(),
            client,
            client_id: client.to_string().into(),
            requests: RefCell::default(),
            responses: RefCell::default(),
            inbound: RefCell::default(),
            intents: RefCell::default(),
            turns: Turns::default(),
            sequence: Sequence::default(),
            next_index: Cell::new(0),
            exact_steps: Cell::new(0),
            appends: Rc::default(),
            is_abandoned: Cell::new(false),
            is_closed: Cell::new(false),
            changed: Changes::default(),
        });
        service.executor.spawn(connection.clone().run());
        connection
    }

    pub(super) fn send(&self, packet_id: u16, request: Request) {
        self.requests.borrow_mut().push((packet_id, request));
        self.changed.notify();
    }

    pub(super) fn is_reset(&self) -> bool {
        self.is_closed.get() || self.service.executor.is_stopped()
    }

    /// The client has left, which the home notices after `delay`.
    pub(super) fn abandon(self: Rc<Self>, delay: Duration) {
        self.is_abandoned.set(true);
        self.service.world.clone().spawn(|world| async move {
            world.sleep(delay).await;
            self.close();
        });
    }

    fn close(&self) {
        self.is_closed.set(true);
        self.changed.notify();
    }

    pub(super) fn give_up(&self) {
        self.sequence.abort();
        self.close();
    }

    fn respond(&self, response: Response) {
        if !self.is_closed.get() {
            self.responses.borrow_mut().push(response);
        }
    }

    async fn run(self: Rc<Self>) {
        if !self.acquire().await {
            return self.close();
        }
        let (service, id) = (&*self.service, &*self.client_id);
        let open =
            |store: &mut SessionStore| Ok(store.open((id, None), false, u32::MAX, 0).unwrap());
        let Ok(resumed) = recovery::open_session(service, (id, false), open).await else {
            self.close();
            return Closed::release(&*self);
        };
        self.intents
            .replace(Intents::resumed(&resumed.received_ids));
        self.inbound
            .replace(Inbound::with_received(resumed.received_ids));
        self.set_will(resumed.is_present).await;
        self.respond(Response::Connected {
            is_present: resumed.is_present,
        });
        while !self.is_closed.get() {
            for (packet_id, request) in self.requests.take() {
                match request {
                    _ if self.is_closed.get() => {}
                    Request::Publish(reading) => {
                        self.clone().handle_publish(packet_id, reading).await
                    }
                    Request::Release => self.clone().handle_pubrel(packet_id),
                }
            }
            let has_work = || self.is_closed.get() || !self.requests.borrow().is_empty();
            self.changed.until(has_work).await;
        }
        closing::finish(&*self).await;
    }

    /// Takes the client identifier from the previous connection.
    async fn acquire(self: &Rc<Self>) -> bool {
        let service = &self.service;
        while service.role().admits_clients() && !self.is_abandoned.get() {
            let holder = service.holders.borrow().get(&self.client).cloned();
            let Some(holder) = holder.and_then(|holder| holder.upgrade()) else {
                service
                    .holders
                    .borrow_mut()
                    .insert(self.client, Rc::downgrade(self));
                service
                    .appends
                    .borrow_mut()
                    .insert(self.id, self.appends.clone());
                return true;
            };
            holder.close();
            service.changed.after(service.changed.seen()).await;
        }
        false
    }

    async fn set_will(&self, resumes_session: bool) {
        let will = Some(Arc::new(LastWill {
            message: Message {
                topic: self.id.to_string().into(),
                ..Message::default()
            },
            delay_seconds: u32::from(self.client == 3),
            ..LastWill::default()
        }));
        let client = Connecting {
            client_id: &self.client_id,
            user: None,
            resumes_session,
            stored: will.clone(),
            will,
        };
        // The daemon warns and goes on. Here every connected client's will must survive the home.
        let service = &*self.service;
        if wills::replace(service, service, client).await.is_err() {
            self.close();
        }
    }

    async fn handle_publish(self: Rc<Self>, packet_id: u16, reading: Reading) {
        let qos = if reading.is_exact {
            Qos::ExactlyOnce
        } else {
            Qos::AtLeastOnce
        };
        let admission =
            self.inbound
                .borrow_mut()
                .handle_publish(qos, packet_id, false, reading.number);
        if admission == Admission::Waiting {
            return;
        }
        let Admission::Publish(token) = admission else {
            assert_eq!(admission, Admission::Again);
            return self.respond(Response::Acknowledged(packet_id, ReasonCode::Success));
        };
        let (service, turn, index) = (
            self.service.clone(),
            self.turns.take(),
            self.next_index.get(),
        );
        self.next_index
            .set(index + u32::from(!reading.is_invalid()));
        let value = Value::Message {
            reading,
            connection: self.id,
            index,
        };
        let mut record = Record::new(
            &service,
            TOPICS[self.client % 2],
            value,
            self.sequence.clone(),
        );
        if reading.is_exact {
            self.exact_steps.update(|count| count + 1);
            return service.executor.spawn(async move {
                let reason =
                    exact::publish(&*self.service, &*self, (packet_id, turn), record).await;
                self.exact_steps.update(|count| count - 1);
                self.handle_published(token, reason);
            });
        }
        turn.wait().await;
        record.append([0; 16]);
        self.appends.update(|count| count + 1);
        service.executor.spawn(async move {
            let reason = match record.appended().await {
                Appended::At(_) => ReasonCode::Success,
                Appended::Refused(reason) => reason,
                Appended::Unknown => ReasonCode::ServerUnavailable,
            };
            self.appends.update(|count| count - 1);
            self.handle_published(token, reason);
        });
    }

    fn handle_published(&self, token: PublishToken, reason: ReasonCode) {
        if reason == ReasonCode::ServerUnavailable {
            self.give_up();
        }
        let mut inbound = self.inbound.borrow_mut();
        inbound.handle_outcome(token, reason);
        while let Some(finished) = inbound.poll_finished() {
            self.respond(Response::Acknowledged(finished.packet_id, finished.reason));
        }
        self.changed.notify();
    }

    fn handle_pubrel(self: Rc<Self>, packet_id: u16) {
        if self.inbound.borrow_mut().handle_pubrel(packet_id).is_none() {
            return self.respond(Response::Completed(packet_id));
        }
        self.exact_steps.update(|count| count + 1);
        self.service.executor.clone().spawn(async move {
            if exact::release(&*self, packet_id).await.is_ok() {
                self.inbound.borrow_mut().handle_released(packet_id);
                self.respond(Response::Completed(packet_id));
            } else {
                self.close();
            }
            self.exact_steps.update(|count| count - 1);
            self.changed.notify();
        });
    }

    fn change(
        &self,
        make: impl FnOnce(&mut SessionStore, &str) -> Change + Send + 'static,
    ) -> impl Future<Output = bool> {
        let service = &self.service;
        let committed = service
            .role()
            .is_loaded()
            .then(|| service.commit(make(&mut service.sessions().borrow_mut(), &self.client_id)));
        async move {
            match committed {
                Some(committed) => committed.await.is_ok(),
                None => false,
            }
        }
    }
}

impl Publisher for Connection {
    fn intents(&self) -> &RefCell<Intents> {
        &self.intents
    }

    fn write(&self, packet_id: u16, intent: Option<Intent>) -> impl Future<Output = bool> {
        self.change(move |_, id| Change {
            records: vec![(
                SessionKey::Intent(id.to_owned(), packet_id),
                intent.map(|one| one.encode()),
            )],
            ..Change::default()
        })
    }

    fn abort(&self) {
        self.sequence.abort();
    }
}

impl Closed for &Connection {
    async fn exact_steps_ended(&self) {
        self.changed.until(|| self.exact_steps.get() == 0).await;
    }

    fn return_intents(&self) {
        if self.service.role().is_loaded() {
            self.service
                .sessions()
                .borrow_mut()
                .return_intents(&self.client_id, self.intents.take());
        }
    }

    async fn save_session(&mut self) {
        let session = Session {
            expiry_seconds: u32::MAX,
            ended_at_ms: Some(0),
            ..Session::default()
        };
        self.change(|store, id| store.save(id, session)).await;
    }

    fn take_will(&self) -> Option<bool> {
        Some(true)
    }

    async fn appends_ended(&self) {
        self.changed.until(|| self.appends.get() == 0).await;
    }

    fn is_stopping(&self) -> bool {
        false
    }

    async fn end_will(&self, _is_due: bool) {
        let now_ms = self.service.now_ms();
        self.service
            .update_wills(|table| table.handle_lost(&self.client_id, u32::MAX, now_ms));
    }

    fn release(self) {
        self.service.holders.borrow_mut().remove(&self.client);
        self.service.changed.notify();
    }
}
