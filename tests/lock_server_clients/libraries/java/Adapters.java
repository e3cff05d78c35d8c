import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintWriter;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.Lock;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.redis.spring.RedisLockProvider;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.integration.redis.util.RedisLockRegistry;

/** The Java libraries. {@code programs.py} describes the protocol. */
public class Adapters {
    record Target(String kind, String name, long ttl, int permits, String side, List<String> addresses, String client) {
        String application() {
            return side + addresses + client;
        }
    }

    /** Each call returns whether it has succeeded, or a fencing token, which is null after a refusal. */
    record Adapter(Callable<?> attempt, Callable<?> await, Callable<?> renew, Callable<?> release) {}

    interface Action {
        void run() throws Exception;
    }

    static final Map<String, RedissonClient> REDISSON_CLIENTS = new ConcurrentHashMap<>();
    static final Map<String, LettuceConnectionFactory> CONNECTION_FACTORIES = new ConcurrentHashMap<>();

    static Callable<Boolean> succeeds(Action action) {
        return () -> {
            action.run();
            return true;
        };
    }

    static Adapter adapt(Lock lock, Callable<?> renew) {
        return new Adapter(lock::tryLock, succeeds(lock::lock), renew, succeeds(lock::unlock));
    }

    static RedissonClient connectRedisson(Target target) {
        var config = new Config();
        var urls = target.addresses.stream().map(address -> "redis://" + address).toArray(String[]::new);
        switch (target.client) {
            case "cluster" -> config.useClusterServers().addNodeAddress(urls);
            case "sentinel" -> config.useSentinelServers().setMasterName("clients").addSentinelAddress(urls);
            case "replicated" -> config.useReplicatedServers().addNodeAddress(urls);
            default -> config.useSingleServer().setAddress(urls[0]);
        }
        return Redisson.create(config);
    }

    static Adapter openRedisson(Target target) {
        var redisson = REDISSON_CLIENTS.computeIfAbsent(target.application(), key -> connectRedisson(target));
        return switch (target.kind) {
            case "lock" -> adapt(redisson.getLock(target.name), null);
            case "fair" -> adapt(redisson.getFairLock(target.name), null);
            case "read" -> adapt(redisson.getReadWriteLock(target.name).readLock(), null);
            case "write" -> adapt(redisson.getReadWriteLock(target.name).writeLock(), null);
            case "fenced" -> {
                var lock = redisson.getFencedLock(target.name);
                // Without arguments, `tryLockAndGetToken` waits for a held lock, also on a Redis.
                yield new Adapter(
                        () -> lock.tryLockAndGetToken(0, MILLISECONDS),
                        lock::lockAndGetToken,
                        null,
                        succeeds(lock::unlock));
            }
            case "semaphore" -> {
                var semaphore = redisson.getSemaphore(target.name);
                semaphore.trySetPermits(target.permits);
                yield new Adapter(
                        semaphore::tryAcquire, succeeds(semaphore::acquire), null, succeeds(semaphore::release));
            }
            case "expirable-semaphore" -> {
                var semaphore = redisson.getPermitExpirableSemaphore(target.name);
                semaphore.trySetPermits(target.permits);
                var permit = new AtomicReference<String>();
                yield new Adapter(
                        () -> {
                            permit.set(semaphore.tryAcquire(0, target.ttl, MILLISECONDS));
                            return permit.get() != null;
                        },
                        succeeds(() -> permit.set(semaphore.acquire(target.ttl, MILLISECONDS))),
                        () -> semaphore.updateLeaseTime(permit.get(), target.ttl, MILLISECONDS),
                        succeeds(() -> semaphore.release(permit.get())));
            }
            default -> throw new IllegalArgumentException(target.kind);
        };
    }

    static LettuceConnectionFactory connectSpring(Target target) {
        return CONNECTION_FACTORIES.computeIfAbsent(target.application(), key -> {
            var address = target.addresses.get(0).split(":");
            var factory = new LettuceConnectionFactory(address[0], Integer.parseInt(address[1]));
            factory.afterPropertiesSet();
            return factory;
        });
    }

    static Adapter openSpringIntegration(Target target) {
        var registry = new RedisLockRegistry(connectSpring(target), "locks", target.ttl);
        if (target.kind.equals("pub-sub")) {
            registry.setRedisLockType(RedisLockRegistry.RedisLockType.PUB_SUB_LOCK);
        }
        return adapt(registry.obtain(target.name), succeeds(() -> registry.renewLock(target.name)));
    }

    static Adapter openShedLock(Target target) {
        var provider = new RedisLockProvider.Builder(connectSpring(target)).safeUpdate(target.kind.equals("safe-update")).build();
        var ttl = Duration.ofMillis(target.ttl);
        var held = new AtomicReference<SimpleLock>();
        return new Adapter(
                () -> keep(provider.lock(new LockConfiguration(Instant.now(), target.name, ttl, Duration.ZERO)), held),
                null,
                () -> keep(held.get().extend(ttl, Duration.ZERO), held),
                succeeds(() -> held.get().unlock()));
    }

    static boolean keep(Optional<SimpleLock> lock, AtomicReference<SimpleLock> held) {
        lock.ifPresent(held::set);
        return lock.isPresent();
    }

    static String version(String library) {
        var jar = Arrays.stream(new File("lib").list()).filter(name -> name.matches(library + "-\\d.*")).findAny();
        return jar.orElseThrow().substring(library.length() + 1).replace(".jar", "");
    }

    static class Client {
        Adapter lock;

        String open(String[] words) {
            var addresses = List.of(words[6].split(","));
            long ttl = Long.parseLong(words[3]);
            var target = new Target(words[1], words[2], ttl, Integer.parseInt(words[4]), words[5], addresses, words[7]);
            lock = switch (words[0]) {
                case "redisson" -> openRedisson(target);
                case "shedlock-provider-redis-spring" -> openShedLock(target);
                case "spring-integration-redis" -> openSpringIntegration(target);
                default -> throw new IllegalArgumentException(words[0]);
            };
            return version(words[0]);
        }

        String answer(String request) {
            try {
                Object result = switch (request) {
                    case "try" -> lock.attempt.call();
                    case "wait" -> lock.await.call();
                    case "renew" -> lock.renew.call();
                    case "release" -> lock.release.call();
                    default -> open(request.split(" "));
                };
                return result == null || result.equals(false) ? "no" : "yes " + result;
            } catch (Exception | LinkageError error) {
                error.printStackTrace();
                return "error " + error.toString().replace('\n', ' ');
            }
        }

        void serve(Socket socket) {
            try (socket) {
                var replies = new PrintWriter(socket.getOutputStream(), true);
                var requests = new BufferedReader(new InputStreamReader(socket.getInputStream()));
                requests.lines().forEach(request -> replies.println(answer(request)));
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
    }

    static void accept(ServerSocket listener) {
        try {
            while (true) {
                var socket = listener.accept();
                new Thread(() -> new Client().serve(socket)).start();
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    public static void main(String[] arguments) throws IOException {
        var listener = new ServerSocket(0, 128, InetAddress.getByName("127.0.0.1"));
        new Thread(() -> accept(listener)).start();
        System.out.println(listener.getLocalPort());
        System.in.readAllBytes();
        System.exit(0);
    }
}
