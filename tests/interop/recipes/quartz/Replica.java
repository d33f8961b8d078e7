import static org.quartz.CronScheduleBuilder.cronSchedule;
import static org.quartz.JobBuilder.newJob;
import static org.quartz.TriggerBuilder.newTrigger;

import org.quartz.Job;
import org.quartz.JobExecutionContext;
import org.quartz.JobExecutionException;
import org.quartz.impl.StdSchedulerFactory;
import redlock.proxy.LockLostException;
import redlock.proxy.LockRequest;
import redlock.proxy.RedlockClient;
import redlock.proxy.Term;

/** A replica with Quartz in it. */
public final class Replica {
  public static final class Report implements Job {
    @Override
    public void execute(JobExecutionContext context) throws JobExecutionException {
      try {
        var lock = (Term) context.getScheduler().getContext().get("lock");
        if (lock.isHeld()) new ProcessBuilder("./note", "ticks").start().waitFor();
      } catch (Exception cause) {
        throw new JobExecutionException(cause);
      }
    }
  }

  public static void main(String[] args) throws Exception {
    var locks = RedlockClient.create("redis://127.0.0.1:6379");
    while (true) {
      try (var lock = locks.acquire(LockRequest.of("scheduler"))) {
        var scheduler = new StdSchedulerFactory().getScheduler();
        try {
          scheduler.getContext().put("lock", lock);
          var when = newTrigger().withSchedule(cronSchedule("0/5 * * * * ?")).build();
          scheduler.scheduleJob(newJob(Report.class).build(), when);
          scheduler.start();
          while (lock.isHeld()) Thread.sleep(1_000);
        } finally {
          scheduler.shutdown(true);
        }
      } catch (LockLostException loss) {
        System.err.println(loss);
      }
    }
  }
}
