import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.resource.NettyCustomizer;
import io.netty.channel.Channel;
import io.netty.channel.ChannelDuplexHandler;
import io.netty.channel.ChannelHandlerContext;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.function.Function;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.provider.redis.spring.RedisLockProvider;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.client.RedisException;
import org.redisson.config.Config;
import org.redisson.config.ConstantDelay;
import org.redisson.config.ReadMode;
import org.springframework.data.redis.connection.RedisClusterConfiguration;
import org.springframework.data.redis.connection.RedisSentinelConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.integration.redis.util.RedisLockRegistry;
import org.springframework.scheduling.concurrent.ConcurrentTaskScheduler;

/** The Java recipes, with the libraries' own renewals. `outages.py` describes what they do. */
public class Holders {
    static final Duration TTL = Duration.ofSeconds(30);
    static final String TAG = System.getenv("TAG");
    static final String password = System.getenv("TENURE_PASSWORD");

    final String name;
    final AtomicInteger inside = new AtomicInteger();

    Holders(String name) {
        this.name = name;
    }

    static void pause(long millis) {
        LockSupport.parkNanos(millis * 1_000_000);
    }

    void writeReport() {
        System.out.println(inside.getAndIncrement() > 0 ? "twice " + name : name);
        pause(100);
        inside.decrementAndGet();
    }

    void hold(Consumer<String> acquire) {
        new Thread(() -> {
            for (int number = 0; number < 5; number++, pause(3_000)) {
                acquire.accept(TAG + "held-" + name + "-" + number);
            }
        }).start();
    }

    void repeat(Runnable turn) {
        new Thread(() -> {
            for (; ; pause(50)) {
                try {
                    turn.run();
                } catch (RuntimeException error) {
                    System.err.println(name + " " + error);
                    pause(500);
                }
            }
        }).start();
    }

    void useRedisson(RedissonClient redisson) {
        hold(held -> redisson.getLock(held).lock());
        var lock = redisson.getLock(TAG + "turns-" + name);
        for (int thread = 0; thread < 2; thread++) {
            repeat(() -> {
                RECIPE(unknown)
            });
        }
    }

    void useSpring(LettuceConnectionFactory connections) {
        var renewing = new RedisLockRegistry(connections, "locks", TTL.toMillis());
        renewing.setRenewalTaskScheduler(new ConcurrentTaskScheduler(Executors.newScheduledThreadPool(1)));
        hold(held -> renewing.obtain(held).lock());
        for (int thread = 0; thread < 2; thread++) {
            var lock = new RedisLockRegistry(connections, "locks", TTL.toMillis()).obtain(TAG + "turns-" + name);
            repeat(() -> {
                lock.lock();
                writeReport();
                lock.unlock();
            });
        }
    }

    static LockConfiguration shedLock(String name) {
        return new LockConfiguration(Instant.now(), name, TTL, Duration.ZERO);
    }

    static RedisLockProvider safeProvider(LettuceConnectionFactory connections) {
        RECIPE(shedlock)
        return provider;
    }

    void useShedLock(LettuceConnectionFactory connections, Function<LettuceConnectionFactory, RedisLockProvider> renewer) {
        // The default provider's release is unsafe after a lost reply, as `lost_replies.py` shows.
        var provider = safeProvider(connections);
        // A reset fails only the first command of a connection, so the renewals have their own.
        var own = new LettuceConnectionFactory(connections.getSentinelConfiguration(), connections.getClientConfiguration());
        own.afterPropertiesSet();
        var renewing = new KeepAliveLockProvider(renewer.apply(own), Executors.newScheduledThreadPool(1));
        hold(held -> renewing.lock(shedLock(held)).orElseThrow());
        for (int thread = 0; thread < 2; thread++) {
            repeat(() -> provider.lock(shedLock(TAG + "turns-" + name)).ifPresent(lock -> {
                writeReport();
                lock.unlock();
            }));
        }
    }

    static void sentinel() {
        RECIPE(sentinel)
        new Holders("redisson").useRedisson(redisson);
    }

    static void replicated() {
        RECIPE(replicated)
        new Holders("replicated").useRedisson(redisson);
    }

    static void spring() {
        RECIPE(spring)
        new Holders("spring").useSpring(connections);
        new Holders("shedlock").useShedLock(connections, Holders::safeProvider);
        var defaults = new LettuceConnectionFactory(sentinels);
        defaults.afterPropertiesSet();
        new Holders("spring-defaults").useSpring(defaults);
        new Holders("shedlock-defaults").useShedLock(defaults, RedisLockProvider::new);
    }

    static void cluster() {
        RECIPE(cluster)
        new Holders("redisson").useRedisson(redisson);
        new Holders("spring").useSpring(connections);
    }

    public static void main(String[] arguments) {
        if (TAG.isEmpty()) {
            sentinel();
            replicated();
            spring();
        } else {
            cluster();
        }
    }
}
