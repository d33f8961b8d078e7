import redis.clients.jedis.RedisClient;

final class Holder {
  public static void main(String[] args) throws InterruptedException {
    int port = Integer.parseInt(System.getenv("PROXY_PORT"));
    var lock = Lock.take(RedisClient.create("127.0.0.1", port), System.getenv("KEY"), 15_000);
    for (long pause = 1_000 * Long.parseLong(System.getenv("BLOCK_S")); ; pause = 200) {
      long began = System.currentTimeMillis();
      if (!lock.isHeld()) System.exit(1);
      System.out.println(began);
      Thread.sleep(pause);
    }
  }
}
