// For test_sentinel_clients.py: increments counters forever, on eight threads. The argument selects the API.

import java.util.LinkedHashSet;
import java.util.Set;
import java.util.function.ToLongFunction;
import redis.clients.jedis.*;

public class JedisClient {
    @SuppressWarnings("deprecation")
    static ToLongFunction<String> connect(String api) {
        Set<HostAndPort> sentinels = new LinkedHashSet<>();
        for (String port : System.getenv("SENTINEL_PORTS").split(" ")) {
            sentinels.add(new HostAndPort("127.0.0.1", Integer.parseInt(port)));
        }
        JedisClientConfig data = DefaultJedisClientConfig.builder().password("data").build();
        JedisClientConfig watch = DefaultJedisClientConfig.builder().password("watch").build();
        if (api.equals("RedisSentinelClient")) {
            return RedisSentinelClient.builder().masterName("mymaster").sentinels(sentinels)
                .clientConfig(data).sentinelClientConfig(watch).build()::incr;
        }
        JedisPoolConfig config = new JedisPoolConfig();
        config.setTestOnBorrow(api.endsWith("testOnBorrow"));
        JedisSentinelPool pool = new JedisSentinelPool("mymaster", sentinels, config, data, watch);
        return key -> {
            try (Jedis jedis = pool.getResource()) {
                return jedis.incr(key);
            }
        };
    }

    static void repeat(ToLongFunction<String> incr, String key) {
        for (;;) {
            long started = System.currentTimeMillis();
            try {
                incr.applyAsLong(key);
                System.out.println("ok " + started / 1e3 + " " + System.currentTimeMillis() / 1e3);
            } catch (RuntimeException error) { // an application would fail this one request
                System.out.println("error " + error + ", caused by " + error.getCause());
            }
            java.util.concurrent.locks.LockSupport.parkNanos(2_000_000);
        }
    }

    public static void main(String[] args) {
        ToLongFunction<String> incr = connect(args[0]);
        for (int i = 0; i < 8; i++) {
            String key = args[0] + i;
            new Thread(() -> repeat(incr, key)).start();
        }
    }
}
