#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "../../examples/c/lock.h"

int main(void) {
  Lock lock;
  redisContext *redis = redisConnect("127.0.0.1", atoi(getenv("PROXY_PORT")));
  if (lock_take(&lock, redis, getenv("KEY"), 15000) != LOCK_OK) return 1;
  for (int pause = atoi(getenv("BLOCK_S"));; pause = 1) {
    struct timespec began;
    clock_gettime(CLOCK_REALTIME, &began);
    if (lock_is_good_for(&lock, 2000) != LOCK_OK) return 1;
    printf("%lld\n", began.tv_sec * 1000LL + began.tv_nsec / 1000000);
    fflush(stdout);
    sleep(pause);
  }
}
