/**
 * Self-renewing locks and leader election on redlock-proxy.
 *
 * <p>A {@link redlock.proxy.RedlockClient} turns a {@link redlock.proxy.LockRequest} into a {@link
 * redlock.proxy.Term}. Failed requests are retried, and logged to the {@link System.Logger} {@code
 * redlock.proxy}.
 */
package redlock.proxy;
