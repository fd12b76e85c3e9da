//! Runs parsers away from the shard, one job at a time, with the stack that they need.

use node::shard::Shard;
use schema::Error;
use schema::limits::STACK_BYTES;

use crate::SchemaService;

pub(crate) async fn run<T: Send + 'static>(
    shard: &Shard,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let failed =
        |reason: String| Error::new(Error::STORE_FAILED, format!("The parser failed: {reason}"));
    let cell = &shard.service::<SchemaService>().helper;
    let helper = match cell.get() {
        Some(helper) => helper,
        None => {
            let helper = shard.new_helper("schemas", 1);
            let helper = helper.map_err(|error| failed(error.to_string()))?;
            cell.get_or_init(|| helper)
        }
    };
    let on_large_stack = move || {
        let thread = std::thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn(job);
        let joined = thread.map_err(|error| error.to_string())?.join();
        joined.map_err(|_panic| "it panicked".to_owned())
    };
    helper.run(on_large_stack).await.map_err(failed)
}
