//! `program SIDE CASE`: takes and releases locks with the async client, or with redis-rs. Each line
//! of input is the length of a round in milliseconds. With `BLOCKING=1`, both sides use their
//! blocking clients.

use std::error::Error;
use std::time::{Duration, Instant};
use std::{env, io, process};

use distrilock_client::{Client, Server, blocking};

type Outcome = Result<(), Box<dyn Error>>;

/// Deletes a key only if it still has this holder's token.
const RELEASE: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [_, "module"] => println!("none"),
        ["distrilock", case] => with_distrilock(case).await?,
        ["redis", case] => with_redis(case).await?,
        _ => return Err("usage: program distrilock|redis one|new|module".into()),
    }
    Ok(())
}

async fn with_distrilock(case: &str) -> Outcome {
    let server: Server = env::var("DISTRILOCK_SERVER")?.parse()?;
    if env::var_os("BLOCKING").is_some() {
        let client = blocking::Client::connect(&[server])?;
        println!("distrilock, blocking");
        return rounds(case, async |name, _| Ok(client.lock(name).wait().acquire()?.release()?)).await;
    }
    let client = Client::connect(&[server]).await?;
    println!("distrilock");
    rounds(case, async |name, _| Ok(client.lock(name).wait().acquire().await?.release().await?)).await
}

async fn with_redis(case: &str) -> Outcome {
    let client = redis::Client::open(format!("redis://127.0.0.1:{}", env::var("REDIS_PORT")?))?;
    let mut connection = client.get_multiplexed_async_connection().await?;
    let mut blocking = env::var_os("BLOCKING").map(|_| client.get_connection()).transpose()?;
    let release = redis::Script::new(RELEASE);
    println!("redis-rs 1.8.0, SET NX PX and a script");
    rounds(case, async |name, token| {
        let mut set = redis::cmd("SET");
        set.arg(&name).arg(token).arg("NX").arg("PX").arg(30_000);
        let mut delete = release.key(&name);
        delete.arg(token);
        let (is_taken, is_released): (bool, bool) = match &mut blocking {
            Some(connection) => (set.query(connection)?, delete.invoke(connection)?),
            None => (set.query_async(&mut connection).await?, delete.invoke_async(&mut connection).await?),
        };
        if is_taken && is_released { Ok(()) } else { Err("redis refused the lock".into()) }
    })
    .await
}

/// Calls `pair` with a name and a serial number, for as long as each round lasts.
async fn rounds(case: &str, mut pair: impl AsyncFnMut(String, u64) -> Outcome) -> Outcome {
    let (pid, mut count) = (process::id(), 0);
    for line in io::stdin().lines() {
        let length = Duration::from_millis(line?.trim().parse()?);
        let (began, before) = (Instant::now(), count);
        while began.elapsed() < length {
            count += 1;
            pair(if case == "new" { format!("order-{pid}-{count}") } else { "bench".into() }, count).await?;
        }
        println!("{} {}", count - before, began.elapsed().as_secs_f64());
    }
    Ok(())
}
