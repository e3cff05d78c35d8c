import java.lang.reflect.Proxy;
import java.util.List;
import org.redisson.Redisson;
import org.redisson.api.RFencedLock;
import org.redisson.api.RLock;
import org.redisson.api.RScript;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/** What the manual's Java recipes take for granted. Each argument is a step, which prints a line. */
public class Preamble {
    static RedissonClient old;
    static RedissonClient server;

    static RedissonClient connect(int port) {
        var config = new Config();
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port).setConnectionMinimumIdleSize(1);
        return Redisson.create(config);
    }

    static void writeReport() {
        System.out.println("held " + server.getKeys().countExists("report"));
    }

    static void writeReport(long token) {
        System.out.println(token);
    }

    static void point() {
        RECIPE(point)
    }

    static void token(RedissonClient redisson) {
        RECIPE(token)
    }

    /** Another client takes the lock between the grant and the request for the token. */
    static void overtaken() {
        var next = connect(7379).getLock("report");
        var type = RedissonClient.class;
        var client = Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (proxy, method, arguments) -> {
            if (method.getName().equals("getScript")) {
                next.forceUnlock();
                next.lock();
            }
            return method.invoke(server, arguments);
        });
        try {
            token(type.cast(client));
        } catch (IllegalMonitorStateException expected) {
            System.out.println("ended");
        }
        next.unlock();
    }

    static void both(RedissonClient redisson) {
        RECIPE(both)
    }

    static void fenced(RedissonClient client, String name) {
        var lock = client.getFencedLock(name);
        writeReport(lock.lockAndGetToken());
        lock.unlock();
    }

    public static void main(String[] steps) {
        try {
            old = connect(6380);
            server = connect(7379);
            for (var step : steps) {
                var words = step.split(" ");
                switch (words[0]) {
                    case "point" -> point();
                    case "token" -> token(server);
                    case "overtaken" -> overtaken();
                    case "both" -> both(server);
                    case "old" -> fenced(old, words[1]);
                    case "new" -> fenced(server, words[1]);
                    default -> throw new IllegalArgumentException(step);
                }
            }
        } catch (RuntimeException error) {
            error.printStackTrace();
            System.exit(1);
        }
        // Redisson's threads would keep the process.
        System.exit(0);
    }
}
