//! Compiled modules. Shard 0 fetches and compiles each once, and all shards share the result.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use backpressure::memory_budget::MemoryBudget;
use bytes::Bytes;
use daemon_config::transform::{new_processor, pool_of, read_module};
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::io::helper_thread::Helper;
use daemon_runtime::limits::SHARD_STACK_BYTES;
use transform::state::StateKey;
use transform::{Deployment, MemoryPool, Module, ModuleHash, Processor};

use super::running::release_idle_instances;
use super::{TransformService, pinned, run_on, store};

/// The shard that compiles and deploys.
pub const HOME_SHARD: ShardId = 0;

/// What exists once the first module is needed.
pub(super) struct Compiler {
    pub(super) pool: Arc<MemoryPool>,
    /// A thread of its own, because compiling must not hold up disk operations.
    pub(super) helper: Helper,
    /// Held while a module is loaded: the file of only one is in memory at a time.
    lock: Rc<MemoryBudget>,
    compiled: RefCell<BTreeMap<ModuleHash, Weak<Module>>>,
}

#[derive(Default)]
pub(super) struct Modules(OnceCell<Compiler>);

impl Modules {
    /// The pool, if a module was ever needed on this shard.
    pub(super) fn pool(&self) -> Option<&MemoryPool> {
        self.0.get().map(|compiler| &*compiler.pool)
    }
}

/// The compiler; only for [`HOME_SHARD`].
pub(super) fn compiler(shard: &Shard) -> Result<&Compiler, String> {
    let Modules(cell) = &shard.service::<TransformService>().modules;
    if let Some(compiler) = cell.get() {
        return Ok(compiler);
    }
    let helper = shard.new_helper("wasm", 1);
    let helper = helper.map_err(|error| error.to_string())?;
    Ok(cell.get_or_init(|| Compiler {
        pool: pool_of(shard.process().memory_bytes),
        helper,
        lock: MemoryBudget::new("transform_compiler", 1),
        compiled: RefCell::default(),
    }))
}

impl Compiler {
    /// Runs a job that uses the engine. Helper threads have too little stack for it, so it gets a
    /// thread with as much as a shard has.
    pub(super) async fn run_engine<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let on_large_stack = move || {
            let builder = std::thread::Builder::new().stack_size(SHARD_STACK_BYTES);
            match builder.spawn(job).map(std::thread::JoinHandle::join) {
                Ok(Ok(result)) => result,
                Ok(Err(_panic)) => Err("the WebAssembly engine failed".to_owned()),
                Err(error) => Err(format!("failed to start a thread: {error}")),
            }
        };
        self.helper.run(on_large_stack).await
    }

    /// The module with this hash, compiled from what `fetch` returns unless it is in use already.
    pub(super) async fn load(
        &self,
        shard: &Rc<Shard>,
        hash: ModuleHash,
        fetch: impl Future<Output = Result<Bytes, String>>,
    ) -> Result<Arc<Module>, String> {
        let in_use = || self.compiled.borrow().get(&hash).and_then(Weak::upgrade);
        let _lock = self.lock.reserve(1).await;
        if let Some(module) = in_use() {
            return Ok(module);
        }
        let bytes = fetch.await?;
        let free_bytes = self.pool.limit_bytes() - self.pool.used_bytes();
        if free_bytes < Module::compiled_bytes(bytes.len()) {
            release_idle_instances(shard).await;
        }
        let pool = Arc::clone(&self.pool);
        let compile = move || {
            if pool.used_bytes() + Module::compiled_bytes(bytes.len()) <= pool.limit_bytes() {
                crate::sandbox::try_to_compile(&bytes)?;
            }
            Module::compile(&bytes, &pool).map_err(|error| error.to_string())
        };
        let module = Arc::new(self.run_engine(compile).await?);
        let mut compiled = self.compiled.borrow_mut();
        compiled.retain(|_, module| module.strong_count() > 0);
        compiled.insert(hash, Arc::downgrade(&module));
        Ok(module)
    }
}

/// A processor for a deployment, on any shard.
pub(super) async fn processor(
    shard: &Rc<Shard>,
    deployment: &Deployment,
    contents: ModuleHash,
) -> Result<Processor, String> {
    let definition = &deployment.definition;
    if definition.builtin.is_none() {
        let module = get(shard, deployment, contents).await?;
        return Ok(new_processor(&module, definition));
    }
    Processor::builtin(definition, &pool(shard).await?)
}

/// The memory of all transforms, on any shard.
pub(super) async fn pool(shard: &Rc<Shard>) -> Result<Arc<MemoryPool>, String> {
    let shared = |home: &Rc<Shard>| compiler(home).map(|compiler| Arc::clone(&compiler.pool));
    shard.call(HOME_SHARD, shared).await
}

async fn get(
    shard: &Rc<Shard>,
    deployment: &Deployment,
    contents: ModuleHash,
) -> Result<Arc<Module>, String> {
    let deployment = deployment.clone();
    let loaded = run_on(shard, HOME_SHARD, async move |home: Rc<Shard>| {
        let fetch = fetch(&home, &deployment);
        // A file may have changed since it was hashed, so no deployed transform may share it.
        let contents = match deployment.is_declared {
            true => ModuleHash::of(&[contents.0, deployment.module.0].concat()),
            false => contents,
        };
        compiler(&home)?.load(&home, contents, fetch).await
    });
    loaded.await
}

async fn fetch(shard: &Rc<Shard>, deployment: &Deployment) -> Result<Bytes, String> {
    if deployment.is_declared {
        let settings = shard.settings();
        let mut declared = settings.transforms.iter();
        let found = declared.find(|one| one.definition.name == deployment.definition.name);
        if let Some(table) = found
            && let Some(hash) = table.sha256
        {
            return pinned::read(shard, table, hash).await;
        }
        let file = found.map(|one| one.file.clone()).unwrap_or_default();
        let read = compiler(shard)?.helper.run(move || read_module(&file));
        return read.await.map(Bytes::from);
    }
    let mut bytes = Vec::with_capacity(deployment.module_bytes);
    for key in StateKey::chunks(deployment.module, deployment.module_bytes) {
        bytes.extend_from_slice(&store::read_chunk(shard, key).await?);
    }
    let hash = deployment.module;
    let checked = move || (ModuleHash::of(&bytes) == hash).then(|| bytes.into());
    let checked = compiler(shard)?.helper.run(checked).await;
    checked.ok_or_else(|| "the stored module is corrupt; deploy it again".to_owned())
}
