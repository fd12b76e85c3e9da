//! The state partition: calls to its leader, and the `StateKeeper` on its real `StateLog`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use cluster::{OnCorruption, StateLog, StateRecord};
use mirror_state::progress::{Admitted, Sender, StateKeeper, StateRequest, StateResponse};

use super::runner::{Runner, writer};
use super::{Mirroring, Mistake, STATE_PARTITION};
use crate::cluster::calls::call;
use crate::cluster::node::Process;
use crate::cluster::state_log::follow_leaderships;
use crate::cluster::world::World;

/// The state partition, as one process sees it.
#[derive(Default)]
pub(super) struct State {
    led: RefCell<Option<Rc<Led>>>,
    next_sequence: Cell<u64>,
}

/// One leadership of the state partition.
struct Led {
    log: Rc<StateLog>,
    keeper: RefCell<StateKeeper>,
}

impl Runner {
    /// Asks a node that takes itself for the leader. `None` if refused or unknown.
    pub(super) async fn request(&self, request: StateRequest) -> Option<StateResponse> {
        let (world, sequence) = (self.world.clone(), &self.state.next_sequence);
        let sender = Sender {
            writer: writer(&self.process),
            process: self.process.id,
            sequence: sequence.replace(sequence.get() + 1),
        };
        let leaders = world.leaders_of(STATE_PARTITION);
        let leader = (!leaders.is_empty()).then(|| world.choose(&leaders))?;
        let (to, term) = (leader.node, leader.replica.term());
        let handler = async move |_: Rc<Process>| {
            let led = Mirroring::of(&world).runner(to)?.state.led.borrow().clone();
            let led = led.filter(|led| led.log.term() == term)?;
            led.handle(&world, sender, &request).await
        };
        let response = call(&self.world, (self.process.node, to), handler).await;
        if response.is_none() {
            self.world.count("unknown state writes");
        }
        response?
    }

    /// Keeps the state during each leadership of its partition.
    pub(super) async fn keep_state(self: Rc<Self>) {
        let place = (self.process.node, STATE_PARTITION);
        let following = follow_leaderships(&self.world, place, |log| {
            let keeper = RefCell::default();
            let led = log.map(|log| Rc::new(Led { log, keeper }));
            self.state.led.replace(led.clone());
            if let Some(led) = led {
                self.spawn(|runner| async move { led.load(&runner.world).await });
            }
        });
        following.await;
    }
}

impl Led {
    /// Loads the keeper, which must then have the latest committed value of each key.
    async fn load(&self, world: &World) {
        let mut values = BTreeMap::new();
        let loaded = self.log.load(OnCorruption::Fail, |record| {
            let key = record.key.unwrap();
            values.insert(key.to_vec(), record.value.map(<[u8]>::to_vec));
            self.keeper.borrow_mut().load(key, record.value);
            Ok(())
        });
        if loaded.await.is_err() {
            return;
        }
        let model = world.models[STATE_PARTITION].borrow();
        let earlier = model
            .committed
            .iter()
            .filter(|one| one.term < self.log.term());
        let latest = earlier.map(|one| {
            let (key, value) = &one.batch.records[one.index_in_batch];
            (
                key.as_deref().unwrap().to_vec(),
                value.as_deref().map(<[u8]>::to_vec),
            )
        });
        assert!(
            values == latest.collect::<BTreeMap<_, _>>(),
            "[partial state] the mirror's state in term {} is not the committed one",
            self.log.term()
        );
        world.count("loads of the mirror's state");
    }

    /// What `daemon_mirror::base::state` does.
    async fn handle(
        self: Rc<Self>,
        world: &World,
        sender: Sender,
        request: &StateRequest,
    ) -> Option<StateResponse> {
        self.log.ready().await.ok()?;
        let mut admitted = self.keeper.borrow_mut().admit(world.now(), sender, request);
        if Mirroring::of(world).mistake == Some(Mistake::StoresRefusedWrites)
            && let StateRequest::Write(record) = request
        {
            admitted = Admitted::Store(record.clone());
        }
        match admitted {
            Admitted::Refused => {
                world.report("refused state writes", sender);
                return None;
            }
            Admitted::Read => self.log.confirm().await.ok()?,
            Admitted::Store(record) => {
                let (led, (key, value)) = (self.clone(), record.clone());
                let apply = move || led.keeper.borrow_mut().load(&key, Some(&value));
                let record = StateRecord::new(&record.0, Some(&record.1));
                self.log.commit(record, apply).await.ok()?;
            }
        }
        Some(self.keeper.borrow().respond(sender.writer, request))
    }
}
