//! The Redis workload. Clients of several gateways contend for one key at a time, with concurrent pipelines, and each key's history is
//! checked for linearizability.

mod client;
mod commands;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use starling_check::history::{
    REGISTER_OPERATIONS_MAX, Register, RegisterAction, RegisterOperation, RegisterResult,
};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_redis::{Address, Listener, Options, Pipelines};
use starling_sim::live::REQUIRED_WITHIN;

use self::client::RedisClient;
use self::commands::Key;
use super::event_recorder::EventRecorder;
use crate::cluster::Lab;

const GATEWAYS: usize = 3;
const CLIENTS_PER_GATEWAY: usize = 3;

/// The clients move to the next key once this many operations are in flight or have an unknown outcome,
/// because each of them doubles the checker's search.
const UNDECIDED_MAX: usize = 12;

/// Clients that are connected to their gateways.
pub(super) struct RedisWorkload(Vec<RedisClient>);

pub(super) struct RunningRedisWorkload {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<io::Result<RedisClient>>>,
}

struct Shared {
    clock: Arc<EventRecorder>,
    registers: Mutex<Vec<Register>>,
    is_over: AtomicBool,
}

impl RedisWorkload {
    /// Starts the gateways, which run until the process exits.
    pub(super) fn open(lab: &Lab) -> io::Result<RedisWorkload> {
        let mut clients = Vec::new();
        for _ in 0..GATEWAYS {
            let address = start_gateway(lab)?;
            for _ in 0..CLIENTS_PER_GATEWAY {
                clients.push(RedisClient::connect(address)?);
            }
        }
        Ok(RedisWorkload(clients))
    }

    pub(super) fn start(self, clock: &Arc<EventRecorder>, rng: &mut Rng) -> RunningRedisWorkload {
        let shared = Arc::new(Shared {
            clock: Arc::clone(clock),
            registers: Mutex::default(),
            is_over: AtomicBool::new(false),
        });
        let spawn = |client| {
            let (shared, rng) = (Arc::clone(&shared), rng.fork());
            std::thread::spawn(move || shared.run(client, rng))
        };
        RunningRedisWorkload { clients: self.0.into_iter().map(spawn).collect(), shared }
    }
}

fn start_gateway(lab: &Lab) -> io::Result<SocketAddr> {
    let client = super::connect(lab).map_err(io::Error::other)?;
    let listener = Listener::bind(&Address::Tcp((Ipv4Addr::LOCALHOST, 0).into()))?;
    let &Address::Tcp(address) = listener.address() else { unreachable!("the listener has a TCP address") };
    async_std::task::spawn(starling_redis::serve(
        listener,
        client,
        Options { pipelines: Pipelines::Concurrent, ..Options::default() },
        std::future::pending(),
    ));
    Ok(address)
}

impl RunningRedisWorkload {
    /// Stops the clients and reads every key once more. Returns the history, and an error if a gateway has
    /// misbehaved or a key is unreadable.
    pub(super) fn finish(self) -> (Vec<Register>, io::Result<()>) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let join = |thread: JoinHandle<_>| thread.join().expect("Redis clients do not panic");
        let clients = Vec::from_iter(self.clients.into_iter().map(join));
        let clients: io::Result<Vec<RedisClient>> = clients.into_iter().collect();
        let result = clients.and_then(|mut clients| self.shared.read_all(&mut clients[0]));
        (std::mem::take(&mut self.shared.registers()), result)
    }
}

impl Shared {
    fn run(&self, mut client: RedisClient, mut rng: Rng) -> io::Result<RedisClient> {
        while !self.is_over.load(Ordering::Relaxed) {
            let started = self.clock.now();
            let places = Vec::from_iter((0..rng.between(1, 2)).map(|_| self.begin(started)));
            let keys = Vec::from_iter(places.iter().map(|(register, _)| Key(*register)));
            let operations = client.run_random_commands(&keys, &mut rng)?;
            for ((register, index), (action, result)) in places.into_iter().zip(operations) {
                let ended = if result == RegisterResult::Unknown { Moment::NEVER } else { self.clock.now() };
                self.registers()[register].operations[index] =
                    RegisterOperation { started, ended, action, result };
            }
            // Bursts make the commands of one gateway share batches.
            if rng.chance(300) {
                std::thread::sleep(Duration::from_millis(rng.between(0, 100)));
            }
        }
        Ok(client)
    }

    /// Reserves a place in the history. Returns the indexes of the register and of the operation.
    fn begin(&self, started: Moment) -> (usize, usize) {
        let is_full = |register: &Register| {
            let undecided = register.operations.iter().filter(|operation| operation.ended == Moment::NEVER);
            // Leave room for the final read.
            register.operations.len() + 1 == REGISTER_OPERATIONS_MAX || undecided.count() == UNDECIDED_MAX
        };
        let mut registers = self.registers();
        if registers.last().is_none_or(is_full) {
            let key = Key(registers.len()).to_string().into();
            registers.push(Register { key, operations: Vec::new() });
        }
        let newest = registers.len() - 1;
        let (action, result) = (RegisterAction::Read, RegisterResult::Unknown);
        registers[newest].operations.push(RegisterOperation {
            started,
            ended: Moment::NEVER,
            action,
            result,
        });
        (newest, registers[newest].operations.len() - 1)
    }

    fn read_all(&self, client: &mut RedisClient) -> io::Result<()> {
        for (index, register) in self.registers().iter_mut().enumerate() {
            let (started, deadline) = (self.clock.now(), Instant::now() + REQUIRED_WITHIN);
            let result = loop {
                match client.read(Key(index))? {
                    shown @ RegisterResult::Shown(_) => break shown,
                    _ if Instant::now() < deadline => {}
                    _ => return Err(io::Error::other(format!("{} is unreadable after healing", Key(index)))),
                }
            };
            register.operations.push(RegisterOperation {
                started,
                ended: self.clock.now(),
                action: RegisterAction::Read,
                result,
            });
        }
        Ok(())
    }

    fn registers(&self) -> MutexGuard<'_, Vec<Register>> {
        self.registers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
