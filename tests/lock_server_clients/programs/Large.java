import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * One Redisson client holds very many locks, beyond their first TTL. Its watchdog renews all readers
 * in one request, and all values of a multi-lock in another. Usage: java Large.java ADDRESS READERS VALUES
 */
public class Large {
    static final int LOCKS = 100;
    /** A third more than the TTL. */
    static final long HOLD_MILLIS = 40_000;

    static boolean hasFailed;

    static RedissonClient connect(String address) {
        var config = new Config();
        // The only setting. A debug build on a busy machine can miss the default, and a repeated acquire counts twice.
        config.useSingleServer().setAddress("redis://" + address).setTimeout(60_000);
        return Redisson.create(config);
    }

    static void expect(String what, long found, long expected) {
        System.out.println((found == expected ? "PASS " : "FAIL ") + what + ": " + found);
        hasFailed |= found != expected;
    }

    static void run(RedissonClient holder, RedissonClient rival, int readers, int count) throws InterruptedException {
        for (int reader = 1; reader <= readers; reader++) {
            long thread = reader;
            var grants = IntStream.range(0, LOCKS)
                    .mapToObj(lock -> holder.getReadWriteLock("table-" + lock).readLock().lockAsync(thread))
                    .map(grant -> grant.toCompletableFuture());
            CompletableFuture.allOf(grants.toArray(CompletableFuture[]::new)).join();
        }
        List<Object> values = IntStream.range(0, count).<Object>mapToObj(it -> "row-" + it).toList();
        RLock multi = holder.getMultiLock("rows", values);
        boolean hasValues = false;
        try {
            hasValues = multi.tryLock();
        } catch (RuntimeException error) {
            error.printStackTrace();
        }
        expect("multi-locks that are granted", hasValues ? 1 : 0, 1);
        Thread.sleep(HOLD_MILLIS);

        var writers = IntStream.range(0, LOCKS).filter(it -> rival.getReadWriteLock("table-" + it).writeLock().tryLock());
        expect("writers beside the readers", writers.count(), 0);
        RLock last = rival.getMultiLock("rows", values.subList(values.size() - 1, values.size()));
        expect("second holders of a value", last.tryLock() ? 1 : 0, 0);
        multi.unlock();
        expect("holders of the value after its release", last.tryLock() ? 1 : 0, 1);
    }

    public static void main(String[] arguments) throws InterruptedException {
        try {
            run(connect(arguments[0]), connect(arguments[0]), Integer.parseInt(arguments[1]), Integer.parseInt(arguments[2]));
        } catch (RuntimeException error) {
            System.out.println("FAIL " + error);
            hasFailed = true;
        }
        // Redisson's threads would keep the process.
        System.exit(hasFailed ? 1 : 0);
    }
}
