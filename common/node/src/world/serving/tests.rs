use std::sync::mpsc;

use odradek_common::config::BrokerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;

use super::*;
use crate::World;
use crate::world::Socket;

const LIMIT: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(1);

async fn connected(world: &World) -> (Socket, Socket) {
    let listener = world.net.bind("127.0.0.1", 0).await.expect("bound");
    let port = listener.local_addr().expect("bound").port();
    let client = world.net.connect("127.0.0.1", port).await.expect("connected");
    (client, listener.accept().await.expect("a connection"))
}

/// Blocks the thread of the next new task until the result is dropped.
async fn block(threads: &ServingThreads) -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel();
    let (began, begun) = oneshot::channel();
    threads.spawn(Box::pin(async move {
        let _ = began.send(());
        let _ = released.recv();
    }));
    begun.await.expect("it runs");
    release
}

/// Lets the balancer see a stall of this length.
fn look_after(balancer: &mut Balancer, threads: &ServingThreads, stall: Duration) {
    balancer.pause(Duration::ZERO);
    balancer.pause(stall);
    balancer.look(threads);
}

#[tokio::test]
async fn sockets_and_timers_leave_a_blocked_thread_with_their_task() {
    let world = World::real();
    let (threads, mut balancer) = ServingThreads::with_balancer(1).expect("started");
    let (mut client, mut served) = connected(&world).await;
    let (mut slow_client, mut slow_served) = connected(&world).await;
    threads.spawn(Box::pin(async move {
        while let Ok(byte) = served.read_u8().await {
            served.write_u8(byte + 1).await.expect("sent");
        }
    }));
    // More than the buffers of a socket hold.
    let large = vec![7; 32 << 20];
    let expected = large.len();
    threads.spawn(Box::pin(async move { slow_served.write_all(&large).await.expect("sent") }));
    let (woke, woken) = oneshot::channel();
    let timer = world.clock.sleep_until(world.instant() + Duration::from_millis(300));
    threads.spawn(Box::pin(async move {
        timer.await;
        let _ = woke.send(());
    }));
    client.write_u8(1).await.expect("sent");
    assert_eq!(client.read_u8().await.expect("received"), 2);

    let _blocked = block(&threads).await;
    look_after(&mut balancer, &threads, Duration::from_millis(200));
    let all = async {
        for byte in [3, 5] {
            client.write_u8(byte).await.expect("sent");
            assert_eq!(client.read_u8().await.expect("received"), byte + 1);
        }
        assert_eq!(slow_client.read_to_end(&mut Vec::new()).await.expect("received"), expected);
        woken.await.expect("the timer fires");
    };
    world.timeout(LIMIT, all).await.expect("nothing waits for the blocked thread");
    assert_eq!(threads.load().stalled_for, Duration::ZERO, "one blocked thread is no standstill");

    let _also_blocked = block(&threads).await;
    look_after(&mut balancer, &threads, STEP);
    assert_eq!(threads.load().stalled_for, STEP);
}

#[tokio::test]
async fn the_halves_of_a_socket_lose_nothing_while_their_tasks_move() {
    let world = World::real();
    let all = Arc::<TaskSet>::default();
    let threads: Vec<_> = (0..3).map(|number| ServingThread::start(number).expect("started")).collect();
    let (client, served) = connected(&world).await;
    let Socket { mut reader, mut writer, .. } = client;
    let sent: Vec<u8> = (0..16u32 << 20).map(|at| (at % 251) as u8).collect();
    let expected = sent.clone();
    let (done, mut received) = oneshot::channel();
    let start = |future: BoxFuture<()>| ServingTask::start(future, threads[0].clone(), all.clone());
    let tasks = [
        start(Box::pin(async move { writer.write_all(&sent).await.expect("sent") })),
        start(Box::pin(async move {
            let Socket { mut reader, mut writer, .. } = served;
            tokio::io::copy(&mut reader, &mut writer).await.expect("echoed");
        })),
        start(Box::pin(async move {
            let mut echo = Vec::new();
            reader.read_to_end(&mut echo).await.expect("received");
            let _ = done.send(echo);
        })),
    ];
    let moving = async {
        for turn in 0.. {
            tasks[turn % 3].move_to(&threads[turn / 2 % 3]);
            if let Ok(echo) = world.timeout(STEP, &mut received).await {
                return echo.expect("it ends");
            }
        }
        unreachable!()
    };
    assert!(world.timeout(LIMIT, moving).await.expect("no wake-up is lost") == expected);
}

#[tokio::test]
async fn an_aborted_task_is_dropped_and_forgotten() {
    let world = World::real();
    let (threads, _balancer) = ServingThreads::with_balancer(1).expect("started");
    for has_run in [false, true] {
        let (held, dropped) = oneshot::channel::<()>();
        let task = threads.spawn(Box::pin(async move {
            let _held = held;
            std::future::pending().await
        }));
        if has_run {
            drop(block(&threads).await);
        }
        task.abort();
        world.timeout(LIMIT, dropped).await.expect("in time").expect_err("dropped");
    }
    let forgotten = async {
        while !threads.tasks.lock().is_empty() {
            world.sleep(STEP).await;
        }
    };
    world.timeout(LIMIT, forgotten).await.expect("in time");
}

#[test]
fn the_default_follows_the_cores_and_a_file_gets_no_fewer() {
    let file = "node.id=1\nlog.dirs=/data\ncontroller.quorum.voters=0@controller:9093\n";
    for (lines, cores, least, most) in [
        ("", 1, 3, 3),
        ("", 16, 3, 32),
        ("num.network.threads=8", 2, 8, 8),
        ("num.network.threads=1", 16, 1, 32),
        ("num.network.threads=8\nodradek.network.threads=2", 16, 2, 2),
    ] {
        let (config, _) = BrokerConfig::load(&format!("{file}{lines}"), "file", &[]).expect("valid");
        assert_eq!(ServingThreadCount::of(&config.network, cores), ServingThreadCount { least, most }, "{lines}");
    }
}
