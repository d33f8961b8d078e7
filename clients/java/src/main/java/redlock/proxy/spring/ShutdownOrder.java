package redlock.proxy.spring;

import java.util.List;
import java.util.concurrent.Executor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.context.ApplicationListener;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.scheduling.TaskScheduler;
import redlock.proxy.RedlockClient;

/**
 * Makes every {@link RedlockClient} bean outlive the schedulers and executors, whose last tasks may
 * need locks. Spring sees no dependency between them, and could otherwise close the client first.
 *
 * <p>Spring Boot registers this listener. Without Boot, declare it as a bean.
 */
public final class ShutdownOrder implements ApplicationListener<ContextClosedEvent> {
  @Override
  public void onApplicationEvent(ContextClosedEvent event) {
    if (!(event.getApplicationContext() instanceof ConfigurableApplicationContext context)) {
      return;
    }

    ConfigurableListableBeanFactory beans = context.getBeanFactory();
    for (String client : singletons(beans, RedlockClient.class)) {
      for (Class<?> type : List.of(TaskScheduler.class, Executor.class)) {
        singletons(beans, type).forEach(runner -> beans.registerDependentBean(client, runner));
      }
    }
  }

  private static List<String> singletons(ConfigurableListableBeanFactory beans, Class<?> type) {
    return List.of(beans.getBeanNamesForType(type, false, false));
  }
}
