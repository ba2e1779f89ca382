CREATE TABLE `reply` (
	`id` integer PRIMARY KEY NOT NULL,
	`ticket_id` integer NOT NULL,
	`text` text NOT NULL,
	FOREIGN KEY (`ticket_id`) REFERENCES `ticket`(`id`) ON UPDATE no action ON DELETE no action
);
--> statement-breakpoint
CREATE INDEX `reply_by_ticket` ON `reply` (`ticket_id`);--> statement-breakpoint
CREATE TABLE `ticket` (
	`id` integer PRIMARY KEY NOT NULL,
	`reference` text NOT NULL,
	`subject` text NOT NULL,
	`agent` text,
	`is_urgent` integer DEFAULT false NOT NULL,
	`opened_at` integer NOT NULL,
	`closed_at` integer
);
--> statement-breakpoint
CREATE UNIQUE INDEX `ticket_reference_unique` ON `ticket` (`reference`);