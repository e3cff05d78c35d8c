import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RSemaphore;
import org.redisson.api.RedissonClient;
import org.redisson.client.RedisException;
import org.redisson.config.Config;
import org.redisson.config.ConstantDelay;
import org.redisson.config.ReadMode;

/**
 * Busy threads of Redisson under Sentinel, with the manual's recipes and with the defaults. A line of the input starts a round,
 * and the next one ends it. The reply to that is JSON with the counts of both clients.
 */
public class Repeats {
    static final int NAMES = 3;
    static final String password = System.getenv("TENURE_PASSWORD");

    interface Turn {
        void take() throws InterruptedException;
    }

    static class Round {
        final List<Thread> threads = new ArrayList<>();
        final List<RLock> locks = new ArrayList<>();
        final List<RSemaphore> semaphores = new ArrayList<>();
        final AtomicInteger grants = new AtomicInteger();
        final AtomicInteger errors = new AtomicInteger();
        final AtomicInteger secondHolders = new AtomicInteger();
        volatile boolean isOver;

        Round(RedissonClient redisson, String prefix, boolean followsRecipe) throws InterruptedException {
            for (int name = 0; name < NAMES; name++) {
                // One thread for each, since a rival of a stuck lock would never return.
                var lock = redisson.getLock(prefix + "-lock-" + name);
                locks.add(lock);
                repeat(followsRecipe ? () -> useByRecipe(lock) : () -> use(lock));
                var semaphore = redisson.getSemaphore(prefix + "-semaphore-" + name);
                semaphore.trySetPermits(1);
                semaphores.add(semaphore);
                var inside = new AtomicInteger();
                repeat(() -> use(semaphore, inside));
                repeat(() -> use(semaphore, inside));
            }
            awaitGrants();
        }

        void writeReport() {
            grants.incrementAndGet();
            LockSupport.parkNanos(5_000_000);
        }

        void useByRecipe(RLock lock) {
            RECIPE(unknown)
        }

        void use(RLock lock) {
            lock.lock();
            writeReport();
            lock.unlock();
        }

        void use(RSemaphore semaphore, AtomicInteger inside) throws InterruptedException {
            if (semaphore.tryAcquire(200, MILLISECONDS)) {
                secondHolders.addAndGet(inside.getAndIncrement());
                writeReport();
                inside.decrementAndGet();
                semaphore.release();
            }
        }

        void repeat(Turn turn) {
            var thread = new Thread(() -> {
                while (!isOver) {
                    try {
                        turn.take();
                    } catch (RuntimeException | InterruptedException error) {
                        errors.incrementAndGet();
                        System.err.println(error);
                    }
                }
            });
            threads.add(thread);
            thread.start();
        }

        void awaitGrants() throws InterruptedException {
            for (int enough = grants.get() + 50; grants.get() < enough; ) {
                Thread.sleep(10);
            }
        }

        String stop() throws InterruptedException {
            awaitGrants();
            isOver = true;
            for (var thread : threads) {
                thread.join();
            }
            var permits = semaphores.stream().map(RSemaphore::availablePermits).toList();
            return "{'grants': %s, 'errors': %s, 'second holders': %s, 'stuck locks': %d, 'added permits': %d, 'lost permits': %d}"
                    .replace('\'', '"')
                    .formatted(
                            grants,
                            errors,
                            secondHolders,
                            locks.stream().filter(RLock::isLocked).count(),
                            permits.stream().filter(count -> count > 1).count(),
                            permits.stream().filter(count -> count < 1).count());
        }
    }

    static RedissonClient withDefaults() {
        var config = new Config().setPassword(password);
        config.useSentinelServers()
                .setMasterName("demo")
                .addSentinelAddress("redis://127.0.0.1:7401", "redis://127.0.0.1:7402", "redis://127.0.0.1:7403")
                .setSentinelPassword(password);
        return Redisson.create(config);
    }

    public static void main(String[] arguments) {
        try {
            RECIPE(sentinel)
            var plain = withDefaults();
            for (var input = new Scanner(System.in); input.hasNextLine(); ) {
                var name = input.nextLine();
                var defaults = new Round(plain, name + "-defaults", false);
                var recipe = new Round(redisson, name + "-recipe", true);
                System.out.println("started");
                input.nextLine();
                System.out.println("{\"defaults\": " + defaults.stop() + ", \"recipe\": " + recipe.stop() + "}");
            }
        } catch (RuntimeException | InterruptedException error) {
            error.printStackTrace();
        }
        // Redisson's threads would keep the process.
        System.exit(0);
    }
}
