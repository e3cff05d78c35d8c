import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Redisson with its default timeouts and retries, while `failovers.py` kills leaders. Each line of the input gets one line:
 *
 * <ul>
 *   <li>{@code watch ADDRESS...}: locks as a replicated client for a while. Replies the grants, or an error.
 *   <li>{@code start ADDRESS...}: starts the threads, with a single-server client for each address.
 *   <li>{@code stop}: ends them. Replies the grants, the errors, the second holders, and the numbers of the stuck threads.
 * </ul>
 */
public class Failovers {
    static final int THREADS = 8;
    static final int LOCKS = 4;
    static final int WATCH_MILLIS = 4_000;
    static final int SCAN_MILLIS = 500;

    static String watch(List<String> addresses) {
        var config = new Config();
        var servers = config.useReplicatedServers().setScanInterval(SCAN_MILLIS);
        addresses.forEach(address -> servers.addNodeAddress("redis://" + address));
        var redisson = Redisson.create(config);
        var lock = redisson.getLock("replicated");
        int grants = 0;
        try {
            for (long end = System.currentTimeMillis() + WATCH_MILLIS; System.currentTimeMillis() < end; grants++) {
                lock.lock();
                lock.unlock();
            }
            return grants + " grants";
        } catch (RuntimeException error) {
            return "error " + error.toString().replace('\n', ' ');
        } finally {
            shutDown(redisson);
        }
    }

    static void shutDown(RedissonClient redisson) {
        redisson.shutdown(0, 1_000, MILLISECONDS);
    }

    /** The threads of one failover. Those of a lock are at different nodes. */
    static class Round {
        final List<RedissonClient> clients = new ArrayList<>();
        final List<Thread> threads = new ArrayList<>();
        final List<RLock> locks = new ArrayList<>();
        final AtomicInteger grants = new AtomicInteger();
        final AtomicInteger errors = new AtomicInteger();
        final AtomicInteger secondHolders = new AtomicInteger();
        volatile boolean isOver;

        Round(int number, List<String> addresses) throws InterruptedException {
            for (var address : addresses) {
                var config = new Config();
                config.useSingleServer().setAddress("redis://" + address);
                clients.add(Redisson.create(config));
            }
            for (int name = 0; name < LOCKS; name++) {
                var holders = new AtomicInteger();
                for (int side = 0; side < THREADS / LOCKS; side++) {
                    var lock = clients.get(side % clients.size()).getLock("round-" + number + "-" + name);
                    locks.add(lock);
                    threads.add(new Thread(() -> contend(lock, holders)));
                }
            }
            threads.forEach(Thread::start);
            awaitGrants();
        }

        void contend(RLock lock, AtomicInteger holders) {
            while (!isOver) {
                try {
                    if (lock.tryLock(200, MILLISECONDS)) {
                        secondHolders.addAndGet(holders.getAndIncrement());
                        Thread.sleep(1);
                        holders.decrementAndGet();
                        grants.incrementAndGet();
                        unlock(lock);
                    }
                } catch (RuntimeException | InterruptedException error) {
                    report(error);
                }
            }
        }

        /** An error of the server means that the command has not run, so an application repeats it. */
        void unlock(RLock lock) {
            while (true) {
                try {
                    lock.unlock();
                    return;
                } catch (RuntimeException error) {
                    if (!String.valueOf(error.getMessage()).contains("CLUSTERDOWN")) {
                        throw error;
                    }
                    report(error);
                }
            }
        }

        void report(Exception error) {
            errors.incrementAndGet();
            error.printStackTrace();
        }

        void awaitGrants() throws InterruptedException {
            for (int enough = grants.get() + 10 * THREADS; grants.get() < enough; ) {
                Thread.sleep(10);
            }
        }

        /** A thread is stuck if it has a lock after it has released each grant. */
        String stop() throws InterruptedException {
            awaitGrants();
            isOver = true;
            for (var thread : threads) {
                thread.join();
            }
            var reply = grants + " " + errors + " " + secondHolders;
            for (int thread = 0; thread < THREADS; thread++) {
                reply += locks.get(thread).isHeldByThread(threads.get(thread).getId()) ? " " + thread : "";
            }
            clients.forEach(Failovers::shutDown);
            return reply;
        }
    }

    public static void main(String[] arguments) {
        var input = new BufferedReader(new InputStreamReader(System.in));
        try {
            Round round = null;
            int rounds = 0;
            for (String line; (line = input.readLine()) != null; ) {
                var words = Arrays.asList(line.split(" "));
                var addresses = words.subList(1, words.size());
                switch (words.get(0)) {
                    case "watch" -> System.out.println(watch(addresses));
                    case "start" -> {
                        round = new Round(++rounds, addresses);
                        System.out.println("started");
                    }
                    case "stop" -> System.out.println(round.stop());
                    default -> throw new IllegalArgumentException(line);
                }
            }
        } catch (Exception error) {
            error.printStackTrace();
        }
        // Redisson's threads would keep the process.
        System.exit(0);
    }
}
