import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiConsumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import redlock.proxy.LockLostException;
import redlock.proxy.LockRequest;
import redlock.proxy.NotAcquiredException;
import redlock.proxy.RedlockClient;
import redlock.proxy.RedlockException;
import redlock.proxy.Term;

class ReportTest {
  private static final LockRequest REPORT = LockRequest.of("report").ttl(Duration.ofSeconds(4));

  private final List<Integer> written = new ArrayList<>();
  private DevProxy proxy;
  private RedlockClient locks;

  /** The code under test. It returns false if another host is writing the report. */
  private boolean writeReport(BiConsumer<Term, Integer> writePart) throws InterruptedException {
    try (Term term = locks.acquire(REPORT.waitAtMost(Duration.ZERO))) {
      for (int part = 1; part <= 3; part++) {
        term.check();
        writePart.accept(term, part);
      }
      return true;
    } catch (NotAcquiredException e) {
      return false;
    }
  }

  @BeforeEach
  void start() throws Exception {
    proxy = DevProxy.start();
    locks = RedlockClient.create(proxy.address());
  }

  @AfterEach
  void stop() {
    locks.close();
    proxy.close();
  }

  @Test
  void theReportIsSkippedWhileAnotherHoldsTheLock() throws Exception {
    Term other = locks.acquire(REPORT);
    assertFalse(writeReport((term, part) -> written.add(part)));
    assertEquals(List.of(), written);

    other.close();
    assertTrue(writeReport((term, part) -> written.add(part)));
  }

  @Test
  void theWorkStopsWhenTheLockIsLost() {
    BiConsumer<Term, Integer> writeAndLose =
        (term, part) -> {
          written.add(part);
          var lost = new CompletableFuture<LockLostException>();
          term.onLost(lost::complete);
          proxy.close();
          lost.join();
        };
    assertThrows(LockLostException.class, () -> writeReport(writeAndLose));
    assertEquals(List.of(1), written);
  }

  @Test
  void theReportFailsWhileTheProxyIsAway() {
    proxy.close();
    assertThrows(RedlockException.class, () -> writeReport((term, part) -> written.add(part)));
    assertEquals(List.of(), written);
  }
}
