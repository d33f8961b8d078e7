// Opens the URL in the first argument in Chromium. Evaluates each line of standard input in that page, and prints the result as a
// line of JSON. The line `reload` reloads the page. It exits if the page throws an error, or
// violates its content security policy.
"use strict";

const readline = require("node:readline");
const { chromium } = require("playwright-core");

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main([url, executablePath]) {
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  const page = await browser.newPage();
  page.on("pageerror", fail);
  page.on("console", (message) => message.text().includes("Content Security Policy") && fail(message.text()));
  await page.goto(url);

  for await (const expression of readline.createInterface({ input: process.stdin })) {
    const result = expression === "reload" ? (await page.reload()).status() : await page.evaluate(expression);
    console.log(JSON.stringify(result ?? null));
  }
  await browser.close();
}

main(process.argv.slice(2)).catch(fail);
